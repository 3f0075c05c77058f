// How long a lock is held: Options.HoldAtLeast and Options.HoldAtMost.

package api_test

import (
	"bytes"
	"context"
	"encoding"
	"io"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/lease"
	"github.com/bsm/redislock/internal/redistest"
)

// A lock that was released stays taken for the rest of HoldAtLeast. Neither its token nor another
// release frees it before.
func TestHoldAtLeast(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		opt := &redislock.Options{HoldAtLeast: time.Hour, Token: "me", Metadata: " is this"}
		lock := obtain(t, rdb, opt)
		requireTTL(t, rdb, key, ttl)
		require.NoError(t, lock.Release(t.Context()))

		requireTTL(t, rdb, key, time.Hour)
		require.Equal(t, "me is this\x00released", rdb.Get(t.Context(), key).Val())
		left, err := lock.TTL(t.Context())
		require.NoError(t, err)
		require.Zero(t, left)
		inQueue := &redislock.Options{RetryStrategy: redislock.FairQueue(), MaxWait: time.Second}
		for _, opt := range []*redislock.Options{opt, nil, inQueue} {
			_, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
			require.ErrorIs(t, err, redislock.ErrNotObtained)
		}
		require.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
		requireTTL(t, rdb, key, time.Hour)
	})
}

// HoldAtLeast counts from when the lock was obtained, to the millisecond. After it, a release frees
// the lock at once.
func TestHoldAtLeast_passes(t *testing.T) {
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
		opt := &redislock.Options{HoldAtLeast: 5*time.Second + 1}
		for _, keys := range [][]string{{key}, {key, "other", key}} {
			for held, stays := range map[time.Duration]time.Duration{
				0:                       5*time.Second + time.Millisecond,
				2 * time.Second:         3*time.Second + time.Millisecond,
				5 * time.Second:         time.Millisecond,
				5*time.Second + 1:       0,
				5500 * time.Millisecond: 0,
			} {
				lock, err := locker.ObtainMulti(t.Context(), keys, 6*time.Second, opt)
				require.NoError(t, err)
				synctest.Wait() // a call on a quorum does not wait for the slowest node
				time.Sleep(held)
				require.NoError(t, lock.Release(t.Context()))
				synctest.Wait()
				for _, node := range nodes {
					for _, key := range keys {
						assert.Equal(t, stays, max(node.PTTL(t.Context(), key).Val(), 0))
					}
				}

				if stays > 0 {
					time.Sleep(stays - 1)
					_, err = locker.Obtain(t.Context(), key, ttl, singleTry())
					assert.Equal(t, redislock.ErrNotObtained, err)
					time.Sleep(time.Nanosecond)
				}
				next, err := locker.ObtainMulti(t.Context(), keys, ttl, nil)
				require.NoError(t, err)
				require.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
				require.NoError(t, next.Release(t.Context()))
				synctest.Wait()
			}
		}
	})
}

// In a queue, the lock is handed over when HoldAtLeast has passed. A waiter that came before the
// release learns that from a heartbeat.
func TestHoldAtLeast_queue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t)
		opt := fair()
		opt.HoldAtLeast = 10 * time.Second
		opt.MaxWait = time.Hour
		start := time.Now()
		lock := obtain(t, rdb, opt)
		waiters := newWaiterGroup(t, rdb, key)
		waiters.join(t.Context(), redislock.New(rdb), "before the release", opt)
		time.Sleep(time.Second)
		require.NoError(t, lock.Release(t.Context()))
		waiters.join(t.Context(), redislock.New(rdb), "after the release", opt)
		waiters.join(t.Context(), redislock.New(rdb), "last", opt)

		for i, name := range []string{"before the release", "after the release", "last"} {
			served := waiters.next()
			require.NoError(t, served.err)
			require.Equal(t, name, served.name)
			assert.InDelta(t, time.Duration(i+1)*10*time.Second, time.Since(start), float64(200*time.Millisecond))
			require.NoError(t, served.lock.Release(t.Context()))
		}
		time.Sleep(time.Minute)
		requireGone(t, rdb, key, queueKey)
	})
}

// With a Limit, no more than that many callers obtain the lock within HoldAtLeast, whenever they
// release it.
func TestHoldAtLeast_limit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t)
		opt := &redislock.Options{Limit: 2, HoldAtLeast: 10 * time.Second, RetryStrategy: redislock.FairQueue()}
		start := time.Now()
		for i := range 6 {
			lock := obtain(t, rdb, opt)
			require.NoError(t, lock.Release(t.Context()))
			require.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
			waited := time.Since(start)
			require.GreaterOrEqual(t, waited, time.Duration(i/2)*10*time.Second, "%d", i)
			require.Less(t, waited, time.Duration(i/2)*11*time.Second+time.Second, "%d", i)
		}
		require.Len(t, inspect(t, rdb).Holders, 2)
		time.Sleep(time.Minute)
		requireGone(t, rdb, key)
	})
}

// If a lock of several keys was lost in part, the rest of it does not stay taken.
func TestHoldAtLeast_lostInPart(t *testing.T) {
	t.Parallel()
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	opt := &redislock.Options{HoldAtLeast: time.Hour}
	lock, err := redislock.ObtainMulti(t.Context(), rdb, []string{"a", "b", "a"}, ttl, opt)
	require.NoError(t, err)
	require.NoError(t, rdb.Set(t.Context(), "b", "another", 0).Err())

	require.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
	requireGone(t, rdb, "a")
	require.Equal(t, "another", rdb.Get(t.Context(), "b").Val())
}

// A server without memory keeps the lock taken, too.
func TestHoldAtLeast_outOfMemory(t *testing.T) {
	t.Parallel()
	rdb := redistest.Start(t).Client()
	for _, strategy := range []redislock.RetryStrategy{nil, redislock.FairQueue()} {
		lock := obtain(t, rdb, &redislock.Options{HoldAtLeast: time.Hour, RetryStrategy: strategy})
		require.NoError(t, rdb.ConfigSet(t.Context(), "maxmemory", "1").Err())
		require.ErrorContains(t, rdb.Set(t.Context(), "other", "", 0).Err(), "OOM")
		require.NoError(t, lock.Release(t.Context()))
		requireTTL(t, rdb, key, time.Hour)

		require.NoError(t, rdb.ConfigSet(t.Context(), "maxmemory", "0").Err())
		require.NoError(t, rdb.FlushAll(t.Context()).Err())
	}
}

// A release that is not answered continues in the background. This does not make the minimum hold
// longer.
func TestHoldAtLeast_outage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t, withoutRetries)
		var down atomic.Bool
		rdb.AddHook(redistest.FailWhile(&down, io.EOF))
		lock := obtain(t, rdb, &redislock.Options{HoldAtLeast: 20 * time.Second})

		start := time.Now()
		down.Store(true)
		require.ErrorIs(t, lock.Release(t.Context()), io.EOF)
		time.Sleep(10 * time.Second)
		down.Store(false)
		time.Sleep(3 * time.Second) // the longest wait between two tries
		require.Equal(t, 20*time.Second-time.Since(start), rdb.PTTL(t.Context(), key).Val())

		require.NoError(t, lock.Release(t.Context()), "the first release that is known to have succeeded")
		require.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
		time.Sleep(time.Minute)
		requireGone(t, rdb, key)
	})
}

// When a lock was freed by its token, or its minimum hold has passed, a late command of its release
// must not take it again.
func TestHoldAtLeast_lateCommands(t *testing.T) {
	for name, strategy := range map[string]redislock.RetryStrategy{"plain": nil, "queue": redislock.FairQueue()} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				direct := redistest.Simulated(t)
				rdb := redistest.Another(t, direct)
				var late time.Duration // of the next command
				rdb.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
					if late == 0 {
						return next()
					}
					sendLate(direct, cmds[0], late)
					late = 0
					return os.ErrDeadlineExceeded
				}))
				obtain := func(atLeast time.Duration) *redislock.Lock {
					return obtain(t, rdb, &redislock.Options{RetryStrategy: strategy, HoldAtLeast: atLeast})
				}
				// From now on, the server knows the scripts.
				require.NoError(t, obtain(time.Millisecond).Release(t.Context()))
				time.Sleep(time.Second)

				// The first attempt to take the lock is late, so the library releases it more than
				// once.
				late = 100 * time.Millisecond
				lock := obtain(time.Hour)
				require.NoError(t, lock.Release(t.Context()))
				time.Sleep(time.Second)
				require.NoError(t, redislock.New(direct).ReleaseByToken(t.Context(), key, lock.Token()))
				time.Sleep(time.Minute)
				requireGone(t, direct, key, queueKey)

				// The first attempt to release the lock arrives after the minimum hold.
				lock = obtain(3 * time.Second)
				late = 4 * time.Second
				require.NoError(t, lock.Release(t.Context()))
				time.Sleep(4*time.Second + 500*time.Millisecond)
				requireGone(t, direct, key, queueKey)
			})
		})
	}
}

// sendLate sends a command as it is now, but only after some time.
func sendLate(rdb *redis.Client, cmd redis.Cmder, after time.Duration) {
	args := slices.Clone(cmd.Args())
	for i, arg := range args {
		if arg, ok := arg.(encoding.BinaryMarshaler); ok {
			args[i], _ = arg.MarshalBinary()
		}
	}
	time.AfterFunc(after, func() { rdb.Do(context.Background(), args...) })
}

// Of several releases of one lock at the same time, one succeeds.
func TestHoldAtLeast_releasedByMany(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		lock := obtain(t, rdb, &redislock.Options{HoldAtLeast: time.Hour})
		var succeeded atomic.Int32
		var releases sync.WaitGroup
		for range 8 {
			releases.Go(func() {
				err := lock.Release(t.Context())
				if err == nil {
					succeeded.Add(1)
				} else {
					assert.Equal(t, redislock.ErrLockNotHeld, err)
				}
			})
		}
		releases.Wait()
		assert.EqualValues(t, 1, succeeded.Load())
	})
}

// HoldAtMost counts from before the command that takes the lock, and HoldAtLeast from when the
// caller knows that it has it.
func TestHold_slowObtain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		direct := redistest.Simulated(t)
		rdb := redistest.Another(t, direct)
		slow := true
		rdb.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
			if slow {
				slow = false
				defer time.Sleep(time.Second)
			}
			return next()
		}))
		lock := obtain(t, rdb, &redislock.Options{HoldAtLeast: 2 * time.Second, HoldAtMost: 5 * time.Second})
		require.NoError(t, lock.Refresh(t.Context(), ttl, nil))
		assert.Equal(t, 4*time.Second, direct.PTTL(t.Context(), key).Val())
		require.NoError(t, lock.Release(t.Context()))
		assert.Equal(t, 2*time.Second, direct.PTTL(t.Context(), key).Val())
	})
}

// A lock ends after HoldAtMost, whoever refreshes it. Its holder is notified up to the margin of
// the last TTL before, and then others can obtain the lock.
func TestHoldAtMost(t *testing.T) {
	const ttl = 30 * time.Second
	const atMost = 65 * time.Second
	refresh := func(ctx context.Context, lock *redislock.Lock, ttl time.Duration) {
		for ctx.Err() == nil {
			time.Sleep(time.Second)
			_ = lock.Refresh(ctx, ttl, nil)
		}
	}
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, _ []*redis.Client) {
		for name, watchdog := range map[string]redislock.Watchdog{
			"TickWatchdog":    redislock.NewTickWatchdog(0),
			"custom watchdog": &customWatchdog{start: refresh},
			"holder":          nil,
		} {
			var logged bytes.Buffer
			var tally countingObserver
			start := time.Now()
			got := statsDuring(func() {
				lock, err := locker.WithObserver(&tally).Obtain(t.Context(), key, ttl, &redislock.Options{
					Watchdog:   watchdog,
					HoldAtMost: atMost,
					Logger:     logTo(&logged),
				})
				require.NoError(t, err)
				ctx := lock.Context(t.Context())
				if watchdog == nil {
					go refresh(ctx, lock, ttl)
				}
				<-ctx.Done()
				synctest.Wait() // for the log

				cause := context.Cause(ctx)
				assert.ErrorIs(t, cause, redislock.ErrLockNotHeld)
				assert.EqualError(t, cause, "redislock: lock not held: held for as long as HoldAtMost allows, 1m5s")
				assert.Contains(t, logged.String(), "held for as long as HoldAtMost allows")
				assert.Equal(t, redislock.ErrNotObtained, lock.Refresh(t.Context(), ttl, nil))
			})
			assert.LessOrEqual(t, time.Since(start), atMost, name)
			assert.Greater(t, time.Since(start), atMost-ttl+lease.Validity(ttl), name)
			assert.EqualValues(t, 1, got.Lost)
			tally.require(t, map[string]int{"obtain success": 1, "hold overdue": 1})

			_, err := locker.Obtain(t.Context(), key, ttl, singleTry())
			require.Equal(t, redislock.ErrNotObtained, err)
			time.Sleep(atMost - time.Since(start))
			other, err := locker.Obtain(t.Context(), key, ttl, nil)
			require.NoError(t, err, name)
			require.NoError(t, other.Release(t.Context()))
			time.Sleep(time.Minute) // until the custom watchdog has returned
		}
	})
}

// No TTL reaches beyond HoldAtMost: neither the first, nor that of a refresh. The lock ends even if
// nobody has asked for Done.
func TestHoldAtMost_shorterThanTheTTL(t *testing.T) {
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
		requireLeft := func(lock *redislock.Lock, want time.Duration) {
			t.Helper()
			left, err := lock.TTL(t.Context())
			require.NoError(t, err)
			require.Equal(t, want, left)
		}
		for _, strategy := range []redislock.RetryStrategy{nil, redislock.FairQueue()} {
			opt := &redislock.Options{HoldAtMost: 10*time.Second + 999, RetryStrategy: strategy}
			lock, err := locker.Obtain(t.Context(), key, time.Hour, opt)
			require.NoError(t, err)
			requireLeft(lock, 10*time.Second)
			time.Sleep(4 * time.Second)
			require.NoError(t, lock.Refresh(t.Context(), time.Second, nil))
			requireLeft(lock, time.Second)
			require.NoError(t, lock.Refresh(t.Context(), time.Hour, nil))
			requireLeft(lock, 6*time.Second)

			time.Sleep(6 * time.Second)
			got := statsDuring(func() {
				require.Equal(t, redislock.ErrNotObtained, lock.Refresh(t.Context(), time.Hour, nil))
				synctest.Wait()
			})
			require.EqualValues(t, 1, got.Lost)
			require.ErrorContains(t, lock.Err(), "held for as long as HoldAtMost allows")
			require.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
			for _, node := range nodes {
				requireGone(t, node, key)
			}
		}
	})
}

// A lock that ends for another reason than HoldAtMost has that as its cause.
func TestHoldAtMost_isNotTheReason(t *testing.T) {
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, _ []*redis.Client) {
		lock, err := locker.Obtain(t.Context(), key, 10*time.Second, &redislock.Options{HoldAtMost: 20 * time.Second})
		require.NoError(t, err)
		<-lock.Done()
		require.ErrorContains(t, lock.Err(), "not refreshed since")
		time.Sleep(time.Second)

		lock, err = locker.Obtain(t.Context(), key, 10*time.Second, &redislock.Options{HoldAtMost: 10 * time.Second})
		require.NoError(t, err)
		ctx := lock.Context(t.Context())
		require.NoError(t, lock.Release(t.Context()))
		require.ErrorContains(t, context.Cause(ctx), "released")
	})
}
