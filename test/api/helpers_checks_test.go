// Helpers that wait for a state of a lock, or require it.

package api_test

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/schedule"
)

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// await waits until done is closed.
func await(t testing.TB, done <-chan struct{}, message ...any) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(patience):
		require.FailNow(t, "not closed", message...)
	}
}

// awaitNoKeys waits until no lock and no queue is left on the server.
func awaitNoKeys(t testing.TB, rdb *redis.Client) {
	t.Helper()
	require.Eventually(t, func() bool {
		n, err := rdb.DBSize(t.Context()).Result()
		return err == nil && n == 0
	}, patience, time.Millisecond)
}

// awaitNoTasks waits until the library does nothing in the background for a client.
func awaitNoTasks(t testing.TB, rdb redislock.RedisClient) {
	t.Helper()
	require.Eventually(t, func() bool { return schedule.Tasks(rdb) == 0 }, patience, time.Millisecond)
}

// awaitCalls waits until the server has run a command more often than before.
func awaitCalls(t testing.TB, server *redistest.Server, command string, before int) {
	t.Helper()
	require.Eventually(t, func() bool { return server.Calls(command) > before }, patience, 5*time.Millisecond)
}

// requireTTL requires that a key lasts for want, or up to ten seconds less.
func requireTTL(t testing.TB, rdb *redis.Client, key string, want time.Duration) {
	t.Helper()
	got, err := rdb.PTTL(t.Context(), key).Result()
	require.NoError(t, err)
	require.LessOrEqual(t, got, want)
	require.Greater(t, got, want-10*time.Second)
}

func requireGone(t testing.TB, rdb *redis.Client, keys ...string) {
	t.Helper()
	n, err := rdb.Exists(t.Context(), keys...).Result()
	require.NoError(t, err)
	require.Zero(t, n, "keys left of %v", keys)
}

// requireStays requires that a condition holds for a while. It is for what must not happen, because
// no event shows that.
func requireStays(t testing.TB, duration time.Duration, holds func() bool) {
	t.Helper()
	for start := time.Now(); time.Since(start) < duration; time.Sleep(5 * time.Millisecond) {
		require.True(t, holds(), "not any more")
	}
}

// awaitRefresh waits until the watchdogs of some locks have refreshed each of them.
func awaitRefresh(t testing.TB, locks ...*redislock.Lock) {
	t.Helper()
	before := make([]time.Time, len(locks))
	for i, lock := range locks {
		before[i] = lock.ValidUntil()
	}
	for i, lock := range locks {
		require.Eventually(t, func() bool { return lock.ValidUntil().After(before[i]) },
			patience, time.Millisecond, lock)
	}
}

// requireReadersAndWriters requires that readers hold a lock together, and that readers and writers
// are served in order. rdb is a client of the server that has the key.
func requireReadersAndWriters(t *testing.T, key string, rdb redis.Cmdable, client redislock.RedisClient) {
	t.Helper()
	locker := redislock.New(client)
	writer, err := locker.Obtain(t.Context(), key, ttl, fair())
	require.NoError(t, err)
	waiters := newWaiterGroup(t, rdb, key)
	waiters.join(t.Context(), locker, "reader1", reader())
	waiters.join(t.Context(), locker, "reader2", reader())
	waiters.join(t.Context(), locker, "writer", fair())
	waiters.join(t.Context(), locker, "reader3", reader())
	waiters.requireServed(writer, "reader1 reader2", "writer", "reader3")
}

// awaitFree waits until the lock is free.
func awaitFree(t testing.TB, rdb redis.Cmdable) {
	t.Helper()
	require.Eventually(t, func() bool { return rdb.Exists(t.Context(), key).Val() == 0 }, patience, time.Millisecond)
}

// inspect returns what Inspect says about the lock.
func inspect(t testing.TB, rdb redislock.RedisClient) redislock.Info {
	t.Helper()
	info, err := redislock.Inspect(t.Context(), rdb, key)
	require.NoError(t, err)
	return info
}

// requireHeldBy requires that exactly these locks hold the key, each for up to a minute.
func requireHeldBy(t testing.TB, rdb redislock.RedisClient, locks ...*redislock.Lock) {
	t.Helper()
	var want, got []string
	for _, lock := range locks {
		want = append(want, lock.Token()+lock.Metadata())
	}
	for _, holder := range inspect(t, rdb).Holders {
		got = append(got, holder.Value)
		assert.LessOrEqual(t, holder.TTL, ttl)
		assert.Greater(t, holder.TTL, ttl/2)
	}
	require.ElementsMatch(t, want, got)
}
