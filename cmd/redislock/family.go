//go:build unix

package main

import (
	"fmt"
	"slices"
	"strings"
)

// A family is the command and all processes that it has started, directly or not. It decides which
// processes of a list those are, and makes no system calls.
type family struct {
	token string // of the lock, which the command has in its variables

	// adopter is the pid of this process if it inherits the command's orphans and has no other
	// children. Otherwise it is 0.
	adopter int

	// leader is the pid of the command, and so the id of its process group if it has one. It is 0
	// once the system may have given that number to another process.
	leader int
	ended  bool // the command has ended, and its pid is free

	seen map[int]string // the start of each member that was found so far, by its pid
}

// find returns the members among all processes.
func (f *family) find(all []proc) []proc {
	reused := slices.ContainsFunc(all, func(p proc) bool { return p.pid == f.leader })
	inUse := slices.ContainsFunc(all, func(p proc) bool { return p.group == f.leader })
	if f.ended && (reused || !inUse) {
		f.leader = 0
	}

	members := withDescendants(all, f.recognizes)
	for _, p := range members {
		f.seen[p.pid] = p.start
	}
	return members
}

// recognizes reports whether a process is a member even if its parent is none, or has ended.
func (f *family) recognizes(p proc) bool {
	start, seen := f.seen[p.pid]
	switch {
	case seen && start == p.start, f.leader != 0 && (p.pid == f.leader || p.group == f.leader):
		return true
	case f.adopter != 0:
		// The token proves less, because a server such as pm2 or atd copies the command's
		// variables.
		return p.parent == f.adopter
	default:
		return slices.Contains(p.variable(tokenEnv), f.token) || slices.Contains(p.variable(outerEnv), f.token)
	}
}

// withoutNested returns the members without those that run under another redislock among them. That
// one passes signals on, so its processes would get them twice. Its children have another token
// than it has itself.
func (f *family) withoutNested(members []proc) []proc {
	tokens := make(map[int]string)
	for _, p := range members {
		tokens[p.pid] = strings.Join(p.variable(tokenEnv), " ")
	}

	nested := withDescendants(members, func(p proc) bool {
		ofParent, hasParent := tokens[p.parent]
		return hasParent && tokens[p.pid] != ofParent && slices.Contains(p.variable(outerEnv), f.token)
	})
	return slices.DeleteFunc(slices.Clone(members), func(p proc) bool { return slices.Contains(nested, p) })
}

// variable returns the words of a variable of the process. With ps, arguments may follow them.
func (p proc) variable(name string) []string {
	_, rest, _ := strings.Cut(" "+p.env, " "+name+"=")
	words := strings.Fields(rest)
	if name == tokenEnv {
		return words[:min(1, len(words))]
	}
	if next := slices.IndexFunc(words, func(word string) bool { return strings.Contains(word, "=") }); next >= 0 {
		return words[:next]
	}
	return words
}

// withDescendants returns the processes for which isRoot is true, and then their descendants.
func withDescendants(all []proc, isRoot func(proc) bool) (found []proc) {
	children := make(map[int][]proc)
	for _, p := range all {
		if isRoot(p) {
			found = append(found, p)
		} else {
			children[p.parent] = append(children[p.parent], p)
		}
	}

	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i].pid]...)
	}
	return found
}

// targets returns the arguments for kill(2) that reach each of the recipients once, and no other
// process. It prefers whole groups, because they include processes that have started since the list
// was made. ownGroup is the group of this process.
func targets(all, recipients []proc, ownGroup int) (ids []int) {
	chosen := make(map[int]bool)
	for _, p := range recipients {
		chosen[p.pid] = true
	}

	// For kill(2), the groups 0 and 1 mean the caller's group and all processes.
	shared := map[int]bool{0: true, 1: true, ownGroup: true}
	for _, p := range all {
		if !chosen[p.pid] {
			shared[p.group] = true
		}
	}

	for _, p := range recipients {
		switch {
		case shared[p.group]:
			ids = append(ids, p.pid)
		case !slices.Contains(ids, -p.group):
			ids = append(ids, -p.group)
		}
	}
	return ids
}

// describeProcesses names the first few processes, for a message.
func describeProcesses(procs []proc) string {
	const most = 3
	var names []string
	for _, p := range procs[:min(most, len(procs))] {
		names = append(names, strings.TrimSpace(fmt.Sprintf("%s (pid %d)", p.name, p.pid)))
	}

	switch {
	case len(procs) == 0 || procs[0].pid < 0:
		return "processes that cannot be listed"
	case len(procs) > most:
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), len(procs)-most)
	default:
		return strings.Join(names, ", ")
	}
}
