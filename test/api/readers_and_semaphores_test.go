// Locks that several callers hold at the same time: readers, and semaphores.

package api_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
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

// Three callers hold the lock together, and an exclusive caller does not get it. Each holder
// refreshes and releases it for itself.
func TestHolders(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		for name, opt := range severalHolders {
			t.Run(name, func(t *testing.T) {
				ctx := t.Context()
				var locks []*redislock.Lock
				for i := range 3 {
					opt.Metadata = fmt.Sprint(" of ", i)
					lock := obtain(t, rdb, &opt)
					assert.Equal(t, key, lock.Key())
					assert.Equal(t, fmt.Sprint(" of ", i), lock.Metadata())
					locks = append(locks, lock)
				}
				for _, exclusive := range []*redislock.Options{
					nil, {RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(time.Millisecond), 2)},
				} {
					_, err := redislock.Obtain(ctx, rdb, key, ttl, exclusive)
					assert.Equal(t, redislock.ErrNotObtained, err)
				}
				_, err := redislock.ObtainMulti(ctx, rdb, []string{"free", key}, ttl, nil)
				assert.Equal(t, redislock.ErrNotObtained, err)
				if opt.Limit > 0 {
					_, err := redislock.Obtain(ctx, rdb, key, ttl, &redislock.Options{Limit: opt.Limit})
					assert.Equal(t, redislock.ErrNotObtained, err)
				}

				first, rest := locks[0], locks[1:]
				require.NoError(t, first.Refresh(ctx, 2*ttl, nil))
				left, err := first.TTL(ctx)
				require.NoError(t, err)
				assert.Greater(t, left, ttl)
				requireTTL(t, rdb, key, 2*ttl+time.Millisecond) // scripts round up
				for _, lock := range rest {
					left, err := lock.TTL(ctx)
					require.NoError(t, err)
					assert.LessOrEqual(t, left, ttl)
				}

				require.NoError(t, first.Release(ctx))
				left, err = first.TTL(ctx)
				require.NoError(t, err)
				assert.Zero(t, left)
				assert.Equal(t, redislock.ErrNotObtained, first.Refresh(ctx, ttl, nil))
				assert.Equal(t, redislock.ErrLockNotHeld, first.Release(ctx))
				requireHeldBy(t, rdb, rest...)
				requireTTL(t, rdb, key, ttl+time.Millisecond)
				for _, lock := range rest {
					require.NoError(t, lock.Refresh(ctx, ttl, nil))
					require.NoError(t, lock.Release(ctx))
				}
				awaitNoKeys(t, rdb)
			})
		}
	})
}

// A Limit of 1 means an exclusive lock, as no Limit does.
func TestHolders_limitOfOne(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		lock := obtain(t, rdb, &redislock.Options{Limit: 1})
		assert.Equal(t, lock.Token(), rdb.Get(t.Context(), key).Val())
		requireGone(t, rdb, holdersKey)
		for _, opt := range []*redislock.Options{{Limit: 1}, {Limit: 2}, {Shared: true}} {
			_, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
			assert.Equal(t, redislock.ErrNotObtained, err)
		}
		require.NoError(t, lock.Release(t.Context()))
	})
}

// Waiters of all kinds are in one queue. Those that can hold the lock together get it together.
func TestHolders_queue(t *testing.T) {
	t.Parallel()
	for name, several := range map[string]*redislock.Options{
		"shared":  reader(),
		"limited": {Limit: 2, RetryStrategy: redislock.FairQueue()},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rdb := redistest.Simulated(t)
				locker := redislock.New(rdb)
				lock := obtain(t, rdb, fair())
				waiters := newWaiterGroup(t, rdb, key)
				for _, name := range []string{"one1", "one2", "alone1", "alone2", "one3", "alone3"} {
					opt := several
					if name[:3] != "one" {
						opt = fair()
					}
					waiters.join(t.Context(), locker, name, opt)
				}
				waiters.requireServed(lock, "one1 one2", "alone1", "alone2", "one3", "alone3")
				requireGone(t, rdb, key, holdersKey, queueKey)
			})
		})
	}
}

// There are never more holders than the limit, and never a writer beside a reader, whether they
// wait in a queue or poll.
func TestHolders_exclusion(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		for name, member := range severalHolders {
			if member.RetryStrategy == nil {
				member.RetryStrategy = redislock.LinearBackoff(time.Millisecond)
			}
			exclusive := redislock.Options{RetryStrategy: member.RetryStrategy}
			var members, writers atomic.Int64
			work := func(opt *redislock.Options) error {
				return redislock.New(rdb).Do(t.Context(), name, ttl, opt, func(context.Context) error {
					counter := &members
					if opt == &exclusive {
						counter = &writers
					}
					counter.Add(1)
					defer counter.Add(-1)
					time.Sleep(200 * time.Microsecond) // so that others come in beside it

					m, w := members.Load(), writers.Load()
					if w > 1 || w == 1 && m > 0 || member.Limit > 0 && m > int64(member.Limit) {
						return fmt.Errorf("%d members and %d writers at the same time", m, w)
					}
					return nil
				})
			}

			var workers sync.WaitGroup
			for i := range 9 {
				opt := &member
				if i%3 == 0 {
					opt = &exclusive
				}
				workers.Go(func() {
					for range 8 {
						assert.NoError(t, work(opt), name)
					}
				})
			}
			workers.Wait()
			awaitNoKeys(t, rdb)
		}
	})
}

// Readers and callers with a Limit cannot share a lock. This is a mistake in a program, so the
// caller gets an error at once, even if it could wait.
func TestHolders_kindsDoNotMix(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		for name, opt := range severalHolders {
			lock := obtain(t, rdb, &opt)
			for _, strategy := range []redislock.RetryStrategy{
				nil, redislock.FairQueue(), redislock.LinearBackoff(time.Hour),
			} {
				other := redislock.Options{Shared: !opt.Shared, Limit: 3 - opt.Limit, RetryStrategy: strategy}
				_, err := redislock.Obtain(t.Context(), rdb, key, ttl, &other)
				requireOtherKind(t, err, name)
			}
			require.NoError(t, lock.Release(t.Context()))
		}
	})
}

func requireOtherKind(t testing.TB, err error, message ...any) {
	t.Helper()
	require.ErrorContains(t, err, `"lock"`, message...)
	require.ErrorContains(t, err, "either Shared or has a Limit", message...)
	require.NotErrorIs(t, err, redislock.ErrNotObtained, message...)
}

// A waiter gets the same error when the lock is handed to holders of the other kind. The waiters
// behind it are served.
func TestHolders_kindsDoNotMixInTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t)
		locker := redislock.New(rdb)
		lock := obtain(t, rdb, fair())
		waiters := newWaiterGroup(t, rdb, key)
		waiters.join(t.Context(), locker, "reader", reader())
		waiters.join(t.Context(), locker, "limited", &redislock.Options{Limit: 2, RetryStrategy: redislock.FairQueue()})
		waiters.join(t.Context(), locker, "another reader", reader())

		require.NoError(t, lock.Release(t.Context()))
		start := time.Now()
		results := make(map[string]waiterResult)
		for range 3 {
			next := waiters.next()
			results[next.name] = next
		}
		assert.LessOrEqual(t, time.Since(start), time.Second)
		requireOtherKind(t, results["limited"].err)
		for _, name := range []string{"reader", "another reader"} {
			require.NoError(t, results[name].err)
			require.NoError(t, results[name].lock.Release(t.Context()))
		}
		requireGone(t, rdb, key, holdersKey, queueKey)
	})
}

// A watchdog refreshes only the locks of its own holders. If one of them loses its lock, it is
// notified, and the others keep theirs.
func TestHolders_watchdog(t *testing.T) {
	t.Parallel()
	for name, opt := range severalHolders {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rdb := redistest.Simulated(t)
				unwatched := obtain(t, rdb, &opt)
				opt.Watchdog = redislock.NewTickWatchdog(10 * time.Second)
				lost := obtain(t, rdb, &opt)
				kept := obtain(t, rdb, &opt)
				time.Sleep(ttl / 2)
				left, err := unwatched.TTL(t.Context())
				require.NoError(t, err)
				assert.Equal(t, ttl/2, left)

				require.NoError(t, rdb.ZRem(t.Context(), holdersKey, fmt.Sprint(opt.Limit, " ", lost.Token())).Err())
				time.Sleep(10 * time.Second)
				assert.True(t, isClosed(lost.Done()))
				assert.Equal(t, redislock.ErrLockNotHeld, lost.Release(t.Context()))
				time.Sleep(2 * ttl)
				assert.False(t, isClosed(kept.Done()))
				require.NoError(t, kept.Release(t.Context()))
				requireGone(t, rdb, key, holdersKey)
			})
		})
	}
}

// A holder has died. The next caller gets its place when the TTL of that holder has passed,
// whatever the TTLs of the others are.
func TestHolders_crash(t *testing.T) {
	t.Parallel()
	for _, strategy := range []redislock.RetryStrategy{
		redislock.FairQueue(), redislock.LinearBackoff(50 * time.Millisecond),
	} {
		synctest.Test(t, func(t *testing.T) {
			rdb := redistest.Simulated(t)
			opt := &redislock.Options{Limit: 3, RetryStrategy: strategy}
			obtain := func(ttl time.Duration) *redislock.Lock {
				lock, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
				require.NoError(t, err)
				return lock
			}
			start := time.Now()
			alive := obtain(ttl)
			longer := obtain(time.Hour)
			crashed := obtain(10 * time.Second)
			next := obtain(ttl)
			assert.InDelta(t, 10*time.Second, time.Since(start), float64(100*time.Millisecond))

			assert.Equal(t, redislock.ErrNotObtained, crashed.Refresh(t.Context(), ttl, nil), "it comes back")
			assert.Equal(t, redislock.ErrLockNotHeld, crashed.Release(t.Context()))
			for _, lock := range []*redislock.Lock{alive, longer, next} {
				require.NoError(t, lock.Release(t.Context()))
			}
			requireGone(t, rdb, key, holdersKey)
		})
	}
}

// Readers have died. A writer gets the lock when the last of their TTLs has passed.
func TestHolders_crashOfReaders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t)
		start := time.Now()
		for _, ttl := range []time.Duration{20 * time.Second, 30 * time.Second, 10 * time.Second} {
			_, err := redislock.Obtain(t.Context(), rdb, key, ttl, reader())
			require.NoError(t, err)
		}
		obtain(t, rdb, fair())
		assert.InDelta(t, 30*time.Second, time.Since(start), float64(100*time.Millisecond))
	})
}

// The clocks of clients do not matter. Here, that of the server differs by years.
func TestHolders_clocks(t *testing.T) {
	t.Parallel()
	for _, years := range []int{-20, 20} {
		for name, opt := range severalHolders {
			embedded := redistest.Embedded(t)
			now := time.Now().AddDate(years, 0, 0)
			embedded.SetTime(now)
			pass := func(d time.Duration) {
				now = now.Add(d)
				embedded.SetTime(now)
				embedded.FastForward(d)
			}
			rdb := redistest.Client(t, embedded.Addr())
			crashed, err := redislock.Obtain(t.Context(), rdb, key, 10*time.Second, &opt)
			require.NoError(t, err)
			obtain(t, rdb, &opt)
			obtain(t, rdb, &opt)

			pass(10*time.Second - time.Millisecond)
			left, err := crashed.TTL(t.Context())
			require.NoError(t, err)
			assert.Equal(t, time.Millisecond, left, name)
			once := &redislock.Options{Shared: opt.Shared, Limit: opt.Limit}
			if opt.Limit > 0 {
				_, err = redislock.Obtain(t.Context(), rdb, key, ttl, once)
				assert.Equal(t, redislock.ErrNotObtained, err, name)
			}
			pass(time.Millisecond)
			assert.Equal(t, redislock.ErrNotObtained, crashed.Refresh(t.Context(), ttl, nil), name)
			obtain(t, rdb, once)
		}
	}
}

// Some of the lock's keys are deleted or replaced. All holders find that they have lost the lock,
// and the next caller gets it, even as another kind.
func TestHolders_keysAreGone(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		ctx := t.Context()
		for name, remove := range map[string]func() error{
			"flushed": func() error { return rdb.FlushAll(ctx).Err() },
			"key":     func() error { return rdb.Del(ctx, key).Err() },
			"holders": func() error { return rdb.Del(ctx, holdersKey).Err() },
			"taken":   func() error { return rdb.Set(ctx, key, "another", 0).Err() },
		} {
			for _, opt := range severalHolders {
				locks := []*redislock.Lock{obtain(t, rdb, &opt), obtain(t, rdb, &opt)}
				require.NoError(t, remove())
				for _, lock := range locks {
					assert.Equal(t, redislock.ErrNotObtained, lock.Refresh(ctx, ttl, nil), name)
					assert.Equal(t, redislock.ErrLockNotHeld, lock.Release(ctx), name)
				}
				if name == "taken" {
					assert.Equal(t, "another", rdb.Get(ctx, key).Val())
				}

				require.NoError(t, rdb.Del(ctx, key).Err())
				other := redislock.Options{Shared: !opt.Shared}
				if opt.Shared {
					other.Limit = 2
				}
				lock := obtain(t, rdb, &other)
				requireHeldBy(t, rdb, lock)
				require.NoError(t, lock.Release(ctx))
			}
		}
	})
}

// Redis gives a caller its place, but the reply is lost. A heartbeat finds that the caller has the
// lock. Without a queue, the library releases it in the background. The other holder keeps its
// place.
func TestHolders_replyIsLost(t *testing.T) {
	for name, opt := range severalHolders {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				direct := redistest.Simulated(t)
				rdb := redistest.Another(t, direct, withoutRetries)
				other := obtain(t, direct, &opt)
				var lost atomic.Bool
				rdb.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
					if err := next(); lost.Swap(true) {
						return err
					}
					return errors.New("the reply is lost")
				}))

				lock, err := redislock.Obtain(t.Context(), rdb, key, time.Hour, &opt)
				if opt.RetryStrategy == nil {
					require.Error(t, err)
				} else {
					require.NoError(t, err)
					require.NoError(t, lock.Release(t.Context()))
				}
				time.Sleep(10 * time.Second)
				require.Len(t, inspect(t, direct).Holders, 1)
				require.NoError(t, other.Release(t.Context()))
			})
		})
	}
}

// Many callers come and go, and many of them give up while they wait, some just when they are
// handed the lock. They leave nothing behind.
func TestHolders_contextsEnd(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	clients := []*redis.Client{server.Client(), server.Client()}
	var callers sync.WaitGroup
	for i := range 12 {
		opt := reader()
		if i%3 == 0 {
			opt = fair()
		}
		callers.Go(func() {
			for j := range 12 {
				ctx, cancel := context.WithTimeout(t.Context(), ttl)
				if j%2 == 0 {
					time.AfterFunc(time.Duration(i*j%7)*time.Millisecond, cancel)
				}
				lock, err := redislock.Obtain(ctx, clients[i%2], key, ttl, opt)
				cancel()
				if err != nil {
					assert.ErrorIs(t, err, context.Canceled)
					continue
				}
				time.Sleep(200 * time.Microsecond) // so that others have to wait
				assert.NoError(t, lock.Release(t.Context()))
			}
		})
	}
	callers.Wait()
	awaitNoKeys(t, clients[0])
}

// Observers get the kind of each lock.
func TestHolders_observed(t *testing.T) {
	t.Parallel()
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	var tally countingObserver
	locker := redislock.New(rdb).WithObserver(&tally)
	for _, opt := range []redislock.Options{{}, {Limit: 1}, {Shared: true}, {Limit: 2}, *reader()} {
		lock, err := locker.Obtain(t.Context(), key, ttl, &opt)
		require.NoError(t, err)
		require.NoError(t, lock.Release(t.Context()))
	}
	assert.Equal(t, map[string]int{
		"obtain exclusive": 2, "hold exclusive": 2, "release exclusive": 2,
		"obtain shared": 2, "hold shared": 2, "release shared": 2,
		"obtain limited": 1, "hold limited": 1, "release limited": 1,
	}, tally.kinds)
}
