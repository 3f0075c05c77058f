// Package recipes has uses of redislock that need no whole program. Each file stands alone and is
// made to be copied. Its test shows how to call it.
package recipes
