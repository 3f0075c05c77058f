package redistest

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// program returns the name of the server that tests start.
func program() string { return cmp.Or(os.Getenv(ServerEnv), "redis-server") }

// version returns the major and the minor version of that server, or nil if they are not known.
var version = sync.OnceValue(func() []int {
	out, _ := exec.Command(program(), "--version").Output()
	_, text, _ := strings.Cut(string(out), " v=")

	var major, minor int
	if _, err := fmt.Sscanf(text, "%d.%d", &major, &minor); err != nil {
		return nil
	}
	return []int{major, minor}
})

// Before reports whether the real servers of the tests are older than a version of Redis.
func Before(major, minor int) bool {
	return version() != nil && slices.Compare(version(), []int{major, minor}) < 0
}

// HasShardedChannels reports whether messages can reach the waiters of a Cluster's client.
func HasShardedChannels() bool { return !Before(7, 0) }

// NeedsMinReplicasInScripts skips the test if the server lets scripts write despite its option
// min-replicas-to-write. That depends on the patch release of Redis 6, so it tries it.
func NeedsMinReplicasInScripts(t testing.TB) {
	t.Helper()
	if !Before(7, 0) {
		return
	}

	client := Start(t, "--min-replicas-to-write", "1").Client()
	err := client.Eval(t.Context(), `return redis.call('del', KEYS[1])`, []string{"key"}).Err()
	if err == nil {
		t.Skip("this server does not apply min-replicas-to-write to scripts")
	}
	require.ErrorContains(t, err, "NOREPLICAS")
}

// SetUser gives a user of the server's ACL these rules, which are written as for Redis 7. Redis 6.0
// permits all channels and has no rules for them, so it does not get those.
func (s *Server) SetUser(name, rules string) {
	s.t.Helper()
	command := []any{"acl", "setuser", name}
	for rule := range strings.FieldsSeq(rules) {
		forChannels := strings.HasPrefix(rule, "&") || rule == "resetchannels"
		if !forChannels || !Before(6, 2) {
			command = append(command, rule)
		}
	}
	s.do(command...)
}

// NoChannels returns the rules of an ACL that forbid all channels.
func NoChannels() string {
	if Before(6, 2) {
		return "-subscribe -publish"
	}
	return "resetchannels"
}

// ScriptError returns a regular expression for the beginning of the error of a script, if the
// server has refused one of its commands with code. Redis 6 names the script first.
func ScriptError(code string) string {
	if Before(7, 0) {
		return `(ERR Error running script \(call to \w+\): @user_script:\d+: )?@user_script: \d+: -` + code
	}
	return code
}
