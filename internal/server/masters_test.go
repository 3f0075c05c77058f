package server_test

import (
	"sync/atomic"
	"testing"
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

// A single server is asked only once whether it is a Cluster.
func TestServer_Lane_autoPipelinerOfOneServer(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	client := redistest.Start(t).Client()
	asked := make(chan struct{}, 100)
	client.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
		for _, cmd := range cmds {
			if cmd.Name() == "cluster" {
				asked <- struct{}{}
			}
		}
		return next()
	}))
	pipeliner := redistest.AutoPipeliner(t, client, "AutoPipeline")

	for start := time.Now(); time.Since(start) < 3*time.Second; time.Sleep(50 * time.Millisecond) {
		server.New(pipeliner).Lane("key")
	}
	assert.Len(t, asked, 1)
	assert.Nil(t, server.New(pipeliner).Lane("key").Node)
}
