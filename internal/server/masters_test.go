package server_test

import (
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/server"
)

// Soon after the first task of an AutoPipeliner, each master of its Cluster has a lane.
func TestServer_Lane_behindAnAutoPipeliner(t *testing.T) {
	t.Parallel()
	cluster := redistest.StartCluster(t, false)
	s := server.New(redistest.AutoPipeliner(t, cluster.Client(), "AutoPipeline"))
	require.Eventually(t, func() bool { return s.Lane("key").Node != nil }, 10*time.Second, time.Millisecond)
	for _, key := range []string{"", "foo", "bar", "123456789", "a{bar}b", "a{}b", "{", "größe", "\xff\x00"} {
		assert.Equal(t, cluster.Masters[cluster.MasterOf(key)].Addr, s.Lane(key).Node, "%q", key)
	}
}

// The question for the slots may go to a master that hangs. It does not hold up other commands.
func TestServer_Lane_questionHangs(t *testing.T) {
	t.Parallel()
	client := redistest.Start(t).Client()
	var asked atomic.Bool
	client.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
		if cmds[0].Name() == "cluster" {
			asked.Store(true)
			<-t.Context().Done()
		}
		return next()
	}))
	pipeliner := redistest.AutoPipeliner(t, client, "AutoPipeline")

	server.New(pipeliner).Lane("key")
	require.Eventually(t, asked.Load, 10*time.Second, time.Millisecond)
	answers := func() bool { return pipeliner.Ping(t.Context()).Err() == nil }
	assert.Eventually(t, answers, 10*time.Second, time.Millisecond)
}

// The masters are asked for again soon after a failure, and rarely after an answer, because slots
// may move. A server that is no Cluster is asked only once.
func TestServer_Lane_asksAgain(t *testing.T) {
	for name, test := range map[string]struct {
		answer func() error
		asked  int // at the start, after two seconds, and after two minutes
	}{
		"a Cluster":     {func() error { return nil }, 2},
		"one server":    {func() error { return refusal("ERR This instance has cluster support disabled") }, 1},
		"a proxy":       {func() error { return refusal("ERR not here") }, 1},
		"an outage":     {func() error { return io.EOF }, 3},
		"a hook panics": {func() error { panic("no user") }, 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				asked := 0
				client := redistest.Client(t, redistest.Refusing(t))
				client.AddHook(redistest.Hook(func([]redis.Cmder, func() error) error {
					asked++
					return test.answer()
				}))
				pipeliner := redistest.AutoPipeliner(t, client, "AutoPipeline")

				for _, pause := range []time.Duration{0, 0, 2 * time.Second, 2 * time.Minute} {
					time.Sleep(pause)
					assert.Nil(t, server.New(pipeliner).Lane("key").Node) // as each redislock.Obtain does
					synctest.Wait()
				}
				assert.Equal(t, test.asked, asked)
			})
		})
	}
}
