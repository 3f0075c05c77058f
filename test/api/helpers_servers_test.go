// Helpers that start servers, and run a test on several kinds of them.

package api_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// onBoth runs a test on the embedded server and on a real one, beside other tests.
func onBoth(t *testing.T, test func(t *testing.T, rdb *redis.Client)) {
	t.Parallel()
	onBothInTurn(t, func(t *testing.T, rdb *redis.Client) {
		t.Parallel()
		test(t, rdb)
	})
}

// onBothInTurn is like onBoth, for a test that checks what all tests share, such as GetStats.
func onBothInTurn(t *testing.T, test func(t *testing.T, rdb *redis.Client)) {
	t.Run("embedded", func(t *testing.T) {
		test(t, redistest.Client(t, redistest.Embedded(t).Addr()))
	})
	t.Run("real", func(t *testing.T) {
		test(t, redistest.Start(t).Client())
	})
}

// inSimulatedTime runs a test in a bubble of testing/synctest, once with a single server and once
// with a quorum of three. nodes are clients of these servers.
func inSimulatedTime(t *testing.T, test func(t *testing.T, locker *redislock.Client, nodes []*redis.Client)) {
	t.Helper()
	for name, n := range map[string]int{"one": 1, "quorum": 3} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var nodes []*redis.Client
				var clients []redislock.RedisClient
				for range n {
					node := redistest.Simulated(t)
					nodes = append(nodes, node)
					clients = append(clients, node)
				}
				test(t, redislock.NewQuorum(clients...), nodes)
			})
		})
	}
}

// onQuorum runs a test in simulated time, with a client of a quorum of three nodes.
func onQuorum(t *testing.T, test func(t *testing.T, locker *redislock.Client, nodes []*redis.Client)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		nodes := []*redis.Client{redistest.Simulated(t), redistest.Simulated(t), redistest.Simulated(t)}
		test(t, redislock.NewQuorum(nodes[0], nodes[1], nodes[2]), nodes)
	})
}

// startNodes starts independent masters.
func startNodes(t *testing.T, n int) []*redistest.Server {
	t.Helper()
	nodes := make([]*redistest.Server, n)
	for i := range nodes {
		nodes[i] = redistest.Start(t)
	}
	return nodes
}

// quorumOf returns a client of real servers. On a busy machine, these may be too slow for a
// majority. So callers set a MaxWait.
func quorumOf(nodes []*redistest.Server, changes ...func(*redis.Options)) *redislock.Client {
	clients := make([]redislock.RedisClient, len(nodes))
	for i, node := range nodes {
		clients[i] = node.Client(changes...)
	}
	return redislock.NewQuorum(clients...)
}

// releaseOnQuorum releases a lock on real servers. If these are too slow to reply, they release it
// later.
func releaseOnQuorum(t *testing.T, lock *redislock.Lock) {
	t.Helper()
	assert.NotErrorIs(t, lock.Release(t.Context()), redislock.ErrLockNotHeld)
}

// ringOf returns a Ring of servers, which is closed with the test.
func ringOf(t *testing.T, addrs ...string) *redis.Ring {
	t.Helper()
	shards := make(map[string]string)
	for i, addr := range addrs {
		shards[fmt.Sprint("shard ", i)] = addr
	}
	ring := redis.NewRing(&redis.RingOptions{Addrs: shards, MaxRetries: -1})
	t.Cleanup(func() { _ = ring.Close() })
	return ring
}

// createUser creates a user of a server who may run only the given commands, on keys that begin
// with "lock".
func createUser(t *testing.T, server *redistest.Server, commands string) {
	t.Helper()
	rules := "on >secret ~lock* &*"
	for command := range strings.FieldsSeq(commands) {
		rules += " +" + command
	}
	server.SetUser("app", rules)
}

// asApp makes a client log in as the user of createUser.
func asApp(o *redis.Options) {
	o.Username = "app"
	o.Password = "secret"
}
