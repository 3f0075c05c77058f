//go:build unix

package main

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
)

// One step of a job takes the lock, and another one releases it. No process refreshes the lock
// meanwhile.
func TestAcquire(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	url := urlOf(server)

	token := output(t, url, "acquire", key)
	require.Len(t, token, 1)
	require.Len(t, token[0], tokenLength)
	left := server.Client().PTTL(t.Context(), key).Val()
	assert.LessOrEqual(t, left, 30*time.Minute)
	assert.Greater(t, left, 29*time.Minute)

	p := start(t, url, "acquire", "-wait", "0", key)
	assert.Equal(t, exitNotObtained, p.code())
	assert.Contains(t, p.complaint(), "acquire "+key, "the holder")
	p.noMoreLines()

	assert.Empty(t, output(t, url, "release", key, "-token", token[0]))
	next := output(t, url, "acquire", "-ttl", "1m", key)
	p = start(t, url, "release", key, "-token", token[0])
	assert.Equal(t, exitNotHeld, p.code(), "the old token cannot release the lock of the next holder")
	assert.Empty(t, output(t, url, "release", key, "-token", next[0]))
}

// acquire waits in the queue. If a signal ends it, it leaves the queue.
func TestAcquire_waits(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	held := output(t, urlOf(server), "acquire", key)

	p := start(t, urlOf(server), "acquire", key)
	awaitWaiters(t, server, 1)
	p.kill(syscall.SIGTERM)
	assert.Equal(t, exitSignal+int(syscall.SIGTERM), p.code())
	assert.Zero(t, server.Client().Exists(t.Context(), queueOf).Val())

	p = start(t, urlOf(server), "acquire", key)
	awaitWaiters(t, server, 1)
	assert.Empty(t, output(t, urlOf(server), "release", key, "-token", held[0]))
	assert.Len(t, p.line(), tokenLength)
	assert.Zero(t, p.code())
}

// Connecting to a distant Redis uses up a short -wait. A call that fails leaves no lock behind.
func TestAcquire_shortWaitFarAway(t *testing.T) {
	t.Parallel()
	const roundTrip = 300 * time.Millisecond
	server := redistest.Start(t)
	output(t, urlOf(server), "acquire", key) // loads the script
	proxy := redistest.StartProxy(t, server.Addr)
	proxy.DelayReplies(roundTrip)

	byWait := make(map[string]*process) // the wait is also the key
	for wait := 2 * roundTrip; wait < 8*roundTrip; wait += roundTrip / 2 {
		byWait[wait.String()] = start(t, "redis://"+proxy.Addr, "acquire", "-wait", wait.String(), wait.String())
	}
	var codes []int
	for wait, p := range byWait {
		code := p.code()
		codes = append(codes, code)
		taken := server.Client().Exists(t.Context(), wait).Val() == 1
		assert.Equal(t, code == 0, taken, "-wait %s", wait)
	}
	assert.Contains(t, codes, 0, "a wait that is enough to connect gets the lock")
}

// Connecting is a part of the wait, but Redis keeps enough time to reply.
func TestAcquire_waitAfterConnecting(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, test := range map[string]struct{ wait, connecting, want time.Duration }{
		"a long wait":       {wait: 9000 * ms, connecting: 800 * ms, want: 8200 * ms},
		"a near Redis":      {wait: 10 * ms, connecting: ms, want: minWait},
		"a distant Cluster": {wait: 1500 * ms, connecting: 1400 * ms, want: 1400 * ms},
		"a late proxy":      {wait: 5000 * ms, connecting: 4500 * ms, want: 2000 * ms},
	} {
		r := &runner{wait: test.wait, command: []string{"true"}}
		assert.Equal(t, test.want, r.options(test.connecting).MaxWait, name)
	}
}
