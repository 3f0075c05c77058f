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

// Once a single server has answered that it is no Cluster, it is not asked again.
func TestServer_Lane_autoPipelinerOfOneServer(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	client := redistest.Start(t).Client()
	var lastAsked atomic.Pointer[time.Time]
	client.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
		for _, cmd := range cmds {
			if cmd.Name() == "cluster" {
				now := time.Now()
				lastAsked.Store(&now)
			}
		}
		return next()
	}))
	pipeliner := redistest.AutoPipeliner(t, client, "AutoPipeline")

	// On a busy machine, the question is repeated before the first answer has arrived.
	require.Eventually(t, func() bool {
		server.New(pipeliner).Lane("key")
		last := lastAsked.Load()
		return last != nil && time.Since(*last) > 3*time.Second
	}, 30*time.Second, 50*time.Millisecond)
	assert.Nil(t, server.New(pipeliner).Lane("key").Node)
}
