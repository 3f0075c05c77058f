// Helpers that let callers wait for a lock in its FairQueue.

package api_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

func fair() *redislock.Options {
	return &redislock.Options{RetryStrategy: redislock.FairQueue()}
}

// reader returns the options of a reader that waits for its turn.
func reader() *redislock.Options {
	return &redislock.Options{Shared: true, RetryStrategy: redislock.FairQueue()}
}

// A waiterGroup is the callers that wait for a lock, in the order in which they have joined.
type waiterGroup struct {
	t       testing.TB
	node    redis.Cmdable // a client of the server that has the queue
	key     string
	inRedis string // the key as the server knows it
	results chan waiterResult
}

// A waiterResult is what Obtain has returned to a caller of a waiterGroup.
type waiterResult struct {
	name string // of the caller
	lock *redislock.Lock
	err  error
	at   time.Time
}

func newWaiterGroup(t testing.TB, node redis.Cmdable, key string) *waiterGroup {
	return &waiterGroup{t: t, node: node, key: key, inRedis: key, results: make(chan waiterResult, 100)}
}

// join lets a caller wait for the lock, and returns when the caller is in the queue.
func (g *waiterGroup) join(ctx context.Context, locker *redislock.Client, name string, opt *redislock.Options) {
	g.t.Helper()
	before := g.length()
	go func() {
		lock, err := locker.Obtain(ctx, g.key, ttl, opt)
		g.results <- waiterResult{name, lock, err, time.Now()}
	}()
	g.awaitLength(before + 1)
}

// joinMany lets 20 callers join. Each client has its share of them.
func (g *waiterGroup) joinMany(lockers ...*redislock.Client) {
	g.t.Helper()
	for i := range 20 {
		g.join(g.t.Context(), lockers[i%len(lockers)], fmt.Sprint(i), fair())
	}
}

// next returns the result of the next caller that stops waiting.
func (g *waiterGroup) next() waiterResult {
	g.t.Helper()
	select {
	case r := <-g.results:
		return r
	case <-time.After(patience):
		require.FailNow(g.t, "all callers go on waiting")
		panic("unreachable")
	}
}

// requireServed releases lock, and requires that the callers get it in this order, each long before
// a TTL has passed. Callers that hold the lock together are in one string, separated by spaces. The
// last of them to release it hands it to those in the next string.
func (g *waiterGroup) requireServed(lock *redislock.Lock, groups ...string) {
	g.t.Helper()
	ctx := g.t.Context()
	for _, group := range groups {
		released := time.Now()
		require.NoError(g.t, lock.Release(ctx))

		var names []string
		var locks []*redislock.Lock
		for range strings.Fields(group) {
			served := g.next()
			require.NoError(g.t, served.err)
			require.Less(g.t, served.at.Sub(released), ttl/4)
			names = append(names, served.name)
			locks = append(locks, served.lock)
		}
		require.ElementsMatch(g.t, strings.Fields(group), names)

		lock = locks[0]
		for _, other := range locks[1:] {
			require.NoError(g.t, lock.Refresh(ctx, ttl, nil))
			require.NoError(g.t, other.Release(ctx))
		}
		require.Empty(g.t, g.results, "the next callers have to wait")
	}
	require.NoError(g.t, lock.Release(ctx))
}

// requirePrompt requires that the callers of joinMany are served in order, and that each learns of
// its turn at once. If only a heartbeat a second told them, it would take about six seconds.
func (g *waiterGroup) requirePrompt(lock *redislock.Lock) {
	g.t.Helper()
	var names []string
	for i := range 20 {
		names = append(names, fmt.Sprint(i))
	}
	start := time.Now()
	g.requireServed(lock, names...)
	require.Less(g.t, time.Since(start), 5*time.Second)
}

// length returns how many callers are in the queue.
func (g *waiterGroup) length() int {
	g.t.Helper()
	n, err := g.node.ZCard(g.t.Context(), redistest.Beside(g.inRedis, "queue")).Result()
	require.NoError(g.t, err)
	return int(n)
}

func (g *waiterGroup) awaitLength(n int) {
	g.t.Helper()
	require.Eventually(g.t, func() bool { return g.length() == n }, patience, time.Millisecond)
}

// awaitReachable waits until messages can wake n callers.
func (g *waiterGroup) awaitReachable(n int) {
	g.t.Helper()
	g.awaitEntries(n, func(entry string) bool {
		return strings.Contains(entry, "redislock:") // the name of the caller's channel
	})
}

// awaitAlive waits until n callers count as alive for another one and a half seconds.
func (g *waiterGroup) awaitAlive(n int) {
	g.t.Helper()
	g.awaitEntries(n, func(entry string) bool {
		var limit, ttl, until int64
		_, _ = fmt.Sscan(entry, &limit, &ttl, &until)
		return until > time.Now().Add(1500*time.Millisecond).UnixMicro()
	})
}

// awaitEntries waits until the server has n entries of callers that meet a condition.
func (g *waiterGroup) awaitEntries(n int, condition func(entry string) bool) {
	g.t.Helper()
	require.Eventually(g.t, func() bool {
		entries, err := g.node.HVals(g.t.Context(), redistest.Beside(g.inRedis, "waiters")).Result()
		count := 0
		for _, entry := range entries {
			if condition(entry) {
				count++
			}
		}
		return err == nil && count == n
	}, patience, time.Millisecond)
}

// awaitSubscribers waits until n clients are subscribed to a server, to wait for its messages.
func awaitSubscribers(t testing.TB, rdb *redis.Client, n int) {
	t.Helper()
	require.Eventually(t, func() bool {
		channels, err1 := rdb.PubSubChannels(t.Context(), "*redislock:*").Result()
		if !redistest.HasShardedChannels() {
			return err1 == nil && len(channels) == n
		}
		ofCluster, err2 := rdb.PubSubShardChannels(t.Context(), "*redislock:*").Result()
		return err1 == nil && err2 == nil && len(channels)+len(ofCluster) == n
	}, patience, time.Millisecond)
}
