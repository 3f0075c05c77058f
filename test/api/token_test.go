// Callers with the same Options.Token, which count as one holder.

package api_test

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// Callers with one token share a lock of any kind. Another token gets it only if the lock may have
// several holders.
func TestToken(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		for name, opt := range map[string]redislock.Options{
			"exclusive":             {},
			"queue":                 {RetryStrategy: redislock.FairQueue()},
			"limited":               {Limit: 2},
			"limited in queue":      {Limit: 2, RetryStrategy: redislock.FairQueue()},
			"shared":                {Shared: true},
			"shared in queue":       {Shared: true, RetryStrategy: redislock.FairQueue()},
			"minimum hold":          {HoldAtLeast: time.Millisecond},
			"limited, minimum hold": {HoldAtLeast: time.Millisecond, Limit: 2},
		} {
			first := obtain(t, rdb, withToken(opt, "me", "+"))
			second := obtain(t, rdb, withToken(opt, "me", "+"))
			require.NoError(t, first.Refresh(t.Context(), ttl, nil))
			require.NoError(t, second.Refresh(t.Context(), ttl, nil))
			renamed := obtain(t, rdb, withToken(opt, "me", "-"))
			requireHeldBy(t, rdb, renamed)
			assert.Equal(t, redislock.ErrNotObtained, first.Refresh(t.Context(), ttl, nil), "its metadata was replaced")

			other, err := redislock.Obtain(t.Context(), rdb, key, ttl, withToken(opt, "you", ""))
			if opt.Shared || opt.Limit > 0 {
				require.NoError(t, err, name)
				requireHeldBy(t, rdb, renamed, other)
				require.NoError(t, other.Release(t.Context()))
			} else {
				require.Equal(t, redislock.ErrNotObtained, err, name)
			}

			time.Sleep(opt.HoldAtLeast)
			require.NoError(t, renamed.Release(t.Context()))
			awaitNoKeys(t, rdb)
		}
	})
}

// A token that has a lock of one kind does not get it as another kind.
func TestToken_otherKinds(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		kinds := map[string]redislock.Options{"exclusive": {}, "limited": {Limit: 2}, "shared": {Shared: true}}
		for has, opt := range kinds {
			lock := obtain(t, rdb, withToken(opt, "me", ""))
			for wants, opt := range kinds {
				_, err := redislock.Obtain(t.Context(), rdb, key, ttl, withToken(opt, "me", ""))
				switch {
				case has == wants:
					assert.NoError(t, err)
				case has == "exclusive" || wants == "exclusive":
					assert.Equal(t, redislock.ErrNotObtained, err, "%s, %s", has, wants)
				default:
					assert.ErrorContains(t, err, "use another key", "%s, %s", has, wants)
				}
			}
			require.NoError(t, lock.Release(t.Context()))
		}
	})
}

// The token obtains its lock again for less time. The lock lasts for the first TTL, on which the
// first caller relies.
func TestToken_obtainsAgainForLess(t *testing.T) {
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
		kinds := map[string]redislock.Options{"plain": {}}
		if len(nodes) == 1 {
			kinds["fenced"] = redislock.Options{FenceKey: "fence"}
			kinds["limited"] = redislock.Options{Limit: 2}
			kinds["shared"] = redislock.Options{Shared: true}
		}
		for name, opt := range kinds {
			for _, metadata := range []string{"", "another's"} {
				lock, err := locker.Obtain(t.Context(), key, ttl, withToken(opt, "me", ""))
				require.NoError(t, err)
				_, err = locker.Obtain(t.Context(), key, time.Second, withToken(opt, "me", metadata))
				require.NoError(t, err)

				time.Sleep(time.Until(lock.ValidUntil()) - time.Millisecond)
				_, err = locker.Obtain(t.Context(), key, ttl, singleTry())
				require.Equal(t, redislock.ErrNotObtained, err, name)
				require.NoError(t, locker.ReleaseByToken(t.Context(), key, "me"))
				synctest.Wait() // a call on a quorum does not wait for the slowest node
			}
		}
	})
}

// During a minimum hold, the lock belongs to nobody, not even to callers with the token that had
// it.
func TestToken_minimumHold(t *testing.T) {
	t.Parallel()
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, _ []*redis.Client) {
		opt := &redislock.Options{Token: "me", HoldAtLeast: time.Hour}
		for range 3 {
			first, err := locker.Obtain(t.Context(), key, ttl, opt)
			require.NoError(t, err)
			second, err := locker.Obtain(t.Context(), key, ttl, opt)
			require.NoError(t, err)
			time.Sleep(time.Second)
			require.NoError(t, first.Release(t.Context()))

			assert.Equal(t, redislock.ErrLockNotHeld, second.Release(t.Context()))
			_, err = locker.Obtain(t.Context(), key, ttl, opt)
			assert.Equal(t, redislock.ErrNotObtained, err)
			time.Sleep(time.Hour - time.Second)
		}
	})
}

// What one caller does to the lock, the others with its token find, on a quorum, too. A watchdog
// does not take back what another caller has released.
func TestToken_releasedForAll(t *testing.T) {
	t.Parallel()
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
		obtain := func(watchdog redislock.Watchdog) *redislock.Lock {
			lock, err := locker.Obtain(t.Context(), key, ttl, &redislock.Options{Token: "me", Watchdog: watchdog})
			require.NoError(t, err)
			synctest.Wait() // for the slowest node
			return lock
		}
		requireFree := func() {
			t.Helper()
			time.Sleep(time.Minute) // for what would go on in the background
			for _, node := range nodes {
				requireGone(t, node, key)
			}
		}
		first := obtain(nil)
		second := obtain(nil)
		require.NoError(t, second.Refresh(t.Context(), time.Hour, nil))
		require.NoError(t, second.Release(t.Context()))
		assert.Equal(t, redislock.ErrNotObtained, first.Refresh(t.Context(), time.Hour, nil))
		requireFree()

		watched := obtain(redislock.NewTickWatchdog(time.Second))
		require.NoError(t, locker.ReleaseByToken(t.Context(), key, "me"))
		<-watched.Done()
		requireFree()
	})
}

// One caller releases the lock on a quorum while another obtains it by the same token. The other
// caller gets it, and afterwards the lock is free.
func TestToken_releasedMeanwhile(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 3)
	locker := quorumOf(nodes)
	optionsOf := func(token string) *redislock.Options {
		return &redislock.Options{
			Token:         token,
			RetryStrategy: redislock.LinearBackoff(time.Millisecond),
			MaxWait:       patience,
		}
	}
	for i := range 50 {
		lock, err := locker.Obtain(t.Context(), key, time.Hour, optionsOf("me"))
		require.NoError(t, err)
		released := make(chan struct{})
		go func() {
			defer close(released)
			time.Sleep(time.Duration(i%10) * 50 * time.Microsecond)
			_ = lock.Release(t.Context())
		}()
		other, err := locker.Obtain(t.Context(), key, time.Hour, optionsOf("me"))
		require.NoError(t, err)
		<-released
		_ = other.Release(t.Context()) // the first release may have released it for both

		next, err := locker.Obtain(t.Context(), key, time.Hour, optionsOf("you"))
		require.NoError(t, err)
		releaseOnQuorum(t, next)
	}
}

// A try on a quorum gets only a minority of the nodes. It leaves nothing there, and does not touch
// what another call with the token has.
func TestToken_getsAMinority(t *testing.T) {
	t.Parallel()
	for _, before := range []string{"", "me"} {
		synctest.Test(t, func(t *testing.T) {
			nodes := []*redis.Client{redistest.Simulated(t), redistest.Simulated(t), redistest.Simulated(t)}
			require.NoError(t, nodes[0].Set(t.Context(), key, "another", ttl).Err())
			require.NoError(t, nodes[1].Set(t.Context(), key, "another", ttl).Err())
			if before != "" {
				require.NoError(t, nodes[2].Set(t.Context(), key, before, ttl).Err())
			}
			locker := redislock.NewQuorum(nodes[0], nodes[1], nodes[2])
			_, err := locker.Obtain(t.Context(), key, time.Hour, &redislock.Options{Token: "me"})
			require.Equal(t, redislock.ErrNotObtained, err)
			synctest.Wait()
			assert.Equal(t, before, nodes[2].Get(t.Context(), key).Val())
		})
	}
}

// A release is late on one node of a quorum, and another node is away when the same token obtains
// the lock again. The late release does not hit the new lock.
func TestToken_lateRelease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		slow := redistest.Simulated(t)
		slow.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
			if redistest.CommandName(cmds[0]) == "release" {
				time.Sleep(100 * time.Millisecond)
			}
			return next()
		}))
		leaves := redistest.Simulated(t)
		var down atomic.Bool
		leaves.AddHook(redistest.FailWhile(&down, io.EOF))
		locker := redislock.NewQuorum(redistest.Simulated(t), leaves, slow)
		lock, err := locker.Obtain(t.Context(), key, ttl, &redislock.Options{Token: "me"})
		require.NoError(t, err)
		synctest.Wait()

		require.NoError(t, lock.Release(t.Context()))
		down.Store(true)
		lock, err = locker.Obtain(t.Context(), key, ttl, &redislock.Options{Token: "me"})
		require.NoError(t, err)
		time.Sleep(time.Second)
		down.Store(false)
		_, err = locker.Obtain(context.Background(), key, ttl, nil)
		require.Equal(t, redislock.ErrNotObtained, err)
		require.NoError(t, lock.Err())
	})
}
