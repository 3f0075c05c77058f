// The exit codes that users can rely on.

//go:build unix

package main

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/bsm/redislock/internal/redistest"
)

// Scripts of users compare these numbers, so the test does not use the constants.
func TestExitCodes(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	hold(t, server.Client())
	here := urlOf(server)
	away := "redis://" + redistest.Refusing(t)

	for _, test := range []struct {
		code int
		url  string
		args []string
	}{
		{0, here, []string{"run", "free", "--", "true"}},
		{3, here, []string{"run", "free", "--", "sh", "-c", "exit 3"}},
		{75, here, []string{"run", "-wait", "0", key, "--", "true"}},
		{75, here, []string{"run", "-no-wait", key, "--", "true"}},
		{9, here, []string{"run", "-wait", "0", "-conflict-exit-code", "9", key, "--", "true"}},
		{64, here, []string{"run", "free"}},
		{69, away, []string{"run", "-wait", "0", "free", "--", "true"}},
		{126, here, []string{"run", "free", "--", "/dev/null"}},
		{127, here, []string{"run", "free", "--", "/missing"}},
		{0, here, []string{"inspect", key}},
		{1, here, []string{"inspect", "free"}},
		{74, here, []string{"release", key, "-token", "another's"}},
	} {
		assert.Equal(t, test.code, start(t, test.url, test.args...).code(), test.args)
	}
}
