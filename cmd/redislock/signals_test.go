//go:build unix

package main

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	miniredis "github.com/alicebob/miniredis/v2/server"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
)

func TestRunPassesSignalsOn(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	p := start(t, urlOf(server), append([]string{"run", key, "--"}, counting()...)...)
	require.Equal(t, "ready", p.line())

	for _, sig := range append(passedOn, syscall.SIGQUIT) {
		p.kill(sig.(syscall.Signal))
		assert.Equal(t, sig.String(), p.line())
	}
	held := server.Client().Exists(t.Context(), key).Val()
	assert.EqualValues(t, 1, held, "the lock is held until the command ends")

	p.kill(syscall.SIGQUIT)
	assert.Equal(t, 7, p.code())
	assert.Zero(t, server.Client().Exists(t.Context(), key).Val())
	assert.Empty(t, p.errors())
}

// A caller that signals the whole group of the program, as timeout(1) does, does not reach the
// group of the command. So the program signals that group, because no part of it may run after the
// release.
func TestRunPassesSignalsOnToWhatTheCommandHasStarted(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	p := start(t, urlOf(server), "run", key, "--", "sh", "-c", `sh -c "echo ready; sleep 1000; true"; true`)
	require.Equal(t, "ready", p.line())
	p.kill(syscall.SIGTERM)
	p.noMoreLines()
	assert.Equal(t, 143, p.code())
	assert.Zero(t, server.Client().Exists(t.Context(), key).Val())
}

func TestRunStopsAndContinuesTheCommand(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	server := redistest.Start(t)
	p := start(t, urlOf(server), "run", "-ttl", "6s", key, "--",
		"sh", "-c", "trap 'echo goes on' CONT; echo ready; while :; do sleep 0.01; done")
	require.Equal(t, "ready", p.line())

	p.kill(syscall.SIGTSTP)
	before := server.Calls("evalsha")
	refreshed := func() bool { return server.Calls("evalsha") >= before+2 }
	require.Eventually(t, refreshed, patience, 10*time.Millisecond)

	p.kill(syscall.SIGCONT)
	assert.Equal(t, "goes on", p.line())
}

func TestRunLeavesIgnoredSignalsIgnored(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	nohup := []string{"sh", "-c", `trap "" HUP; exec "$@"`, "sh"}
	p := startVia(t, urlOf(server), nohup, "run", key, "--",
		"sh", "-c", `echo ready; kill -HUP $$; read line; echo "$line"`)
	require.Equal(t, "ready", p.line())

	p.kill(syscall.SIGHUP)
	_, err := fmt.Fprintln(p.stdin, "still there")
	require.NoError(t, err)
	assert.Equal(t, "still there", p.line())
	assert.Zero(t, p.code())
}

func TestRunIsInterruptibleWhileItWaits(t *testing.T) {
	t.Parallel()
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT} {
		t.Run(sig.String(), func(t *testing.T) {
			t.Parallel()
			server := redistest.Start(t)
			lock := hold(t, server.Client())
			requireLeaves(t, server, func() {
				p := start(t, urlOf(server), "run", key, "--", "echo", "it runs")
				awaitWaiters(t, server, 1)
				p.kill(syscall.SIGUSR1) // is ignored, because there is no command yet
				p.kill(sig)
				assert.Equal(t, 128+int(sig), p.code())
				assert.Empty(t, p.errors())
				p.noMoreLines()
			})
			require.NoError(t, lock.Release(t.Context()))
			assert.Zero(t, server.Client().Exists(t.Context(), key).Val(), "not handed over")
		})
	}
}

// The program must also end if Redis does not answer.
func TestRunIsInterruptibleWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	hold(t, server.Client())
	p := start(t, urlOf(server)+"?read_timeout=60s", "run", key, "--", "echo", "it runs")
	awaitWaiters(t, server, 1)
	server.Pause()
	defer server.Resume()
	p.kill(syscall.SIGTERM)
	assert.Equal(t, 143, p.code())
	p.noMoreLines()
}

// Redis may not answer the question who holds the lock, and a signal ends the program even so.
func TestRunIsInterruptibleWhileItAsksWhoHoldsTheLock(t *testing.T) {
	t.Parallel()
	server := redistest.Embedded(t)
	require.NoError(t, server.Set(key, "somebody else"))
	asked := make(chan struct{}, 1)
	answer := make(chan struct{})
	t.Cleanup(func() { close(answer) })
	server.Server().SetPreHook(func(_ *miniredis.Peer, command string, args ...string) bool {
		if strings.HasPrefix(command, "EVAL") && args[1] != "1" { // only Obtain has a single key
			asked <- struct{}{}
			<-answer
		}
		return false
	})

	p := start(t, "redis://"+server.Addr(), "run", "-wait", "0", key, "--", "echo", "it runs")
	select {
	case <-asked:
	case <-time.After(patience):
		require.Fail(t, "no question", "standard error: %s", p.errors())
	}

	p.kill(syscall.SIGTERM)
	assert.Equal(t, 143, p.code())
	assert.Empty(t, p.errors())
}
