// Obtain, ObtainMulti, Do and WithPrefix, while Redis is well.

package api_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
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

// A lock excludes other callers from when it is obtained until it is released.
func TestObtain(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		ctx := t.Context()
		locker := redislock.New(rdb)
		lock, err := locker.Obtain(ctx, key, ttl, nil)
		require.NoError(t, err)
		assert.Equal(t, key, lock.Key())
		assert.Equal(t, []string{key}, lock.Keys())
		assert.Regexp(t, `^[A-Za-z0-9_-]{22}$`, lock.Token())
		assert.Empty(t, lock.Metadata())
		assert.Zero(t, lock.FenceToken())
		assert.Equal(t, lock.Token(), rdb.Get(ctx, key).Val())
		requireTTL(t, rdb, key, ttl)
		left, err := lock.TTL(ctx)
		require.NoError(t, err)
		assert.InDelta(t, ttl, left, float64(10*time.Second))

		_, err = locker.Obtain(ctx, key, ttl, nil)
		assert.Equal(t, redislock.ErrNotObtained, err)

		require.NoError(t, lock.Release(ctx))
		requireGone(t, rdb, key)
		left, err = lock.TTL(ctx)
		require.NoError(t, err)
		assert.Zero(t, left)

		other := obtain(t, rdb, nil)
		assert.NotEqual(t, lock.Token(), other.Token())
		assert.Equal(t, redislock.ErrLockNotHeld, lock.Release(ctx))
		assert.Equal(t, redislock.ErrNotObtained, lock.Refresh(ctx, ttl, nil))
		assert.Equal(t, other.Token(), rdb.Get(ctx, key).Val(), "the other lock is untouched")
	})
}

func TestObtain_onlyOneOfMany(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		locker := redislock.New(rdb)
		var holders atomic.Int32
		var callers sync.WaitGroup
		for range 50 {
			callers.Go(func() {
				_, err := locker.Obtain(t.Context(), key, ttl, nil)
				if err == nil {
					holders.Add(1)
				} else {
					assert.Equal(t, redislock.ErrNotObtained, err)
				}
			})
		}
		callers.Wait()
		assert.EqualValues(t, 1, holders.Load())
	})
}

// A lock of several keys is obtained, refreshed and released as a whole.
func TestObtainMulti(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		ctx := t.Context()
		lock, err := redislock.ObtainMulti(ctx, rdb, []string{"a", "b"}, ttl, nil)
		require.NoError(t, err)
		assert.Equal(t, "a", lock.Key())
		assert.Equal(t, []string{"a", "b"}, lock.Keys())
		requireTTL(t, rdb, "a", ttl)
		requireTTL(t, rdb, "b", ttl)

		_, err = redislock.ObtainMulti(ctx, rdb, []string{"c", "b"}, ttl, nil)
		assert.Equal(t, redislock.ErrNotObtained, err)
		requireGone(t, rdb, "c")

		require.NoError(t, rdb.PExpire(ctx, "b", 20*time.Second).Err())
		left, err := lock.TTL(ctx)
		require.NoError(t, err)
		assert.InDelta(t, 15*time.Second, left, float64(5*time.Second), "the shortest")
		require.NoError(t, lock.Refresh(ctx, time.Hour, nil))
		requireTTL(t, rdb, "a", time.Hour)
		requireTTL(t, rdb, "b", time.Hour)

		require.NoError(t, lock.Release(ctx))
		requireGone(t, rdb, "a", "b")
	})
}

// Another caller takes one of several keys. This ends the lock, and its release leaves that key
// alone.
func TestObtainMulti_partlyLost(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		ctx := t.Context()
		lock, err := redislock.ObtainMulti(ctx, rdb, []string{"a", "b", "c"}, ttl, nil)
		require.NoError(t, err)
		require.NoError(t, rdb.Set(ctx, "b", "another", time.Hour).Err())

		assert.Equal(t, redislock.ErrNotObtained, lock.Refresh(ctx, 2*ttl, nil))
		assert.True(t, isClosed(lock.Done()))
		requireTTL(t, rdb, "a", ttl)
		requireTTL(t, rdb, "b", time.Hour)
		requireTTL(t, rdb, "c", ttl)
		left, err := lock.TTL(ctx)
		require.NoError(t, err)
		assert.Zero(t, left)

		assert.Equal(t, redislock.ErrLockNotHeld, lock.Release(ctx))
		requireGone(t, rdb, "a", "c")
		assert.Equal(t, "another", rdb.Get(ctx, "b").Val())
	})
}

// A key may be listed twice. The caller may change its slice, and that of Lock.Keys.
func TestObtainMulti_duplicatesAndOwnSlice(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		ctx := t.Context()
		keys := []string{"a", "b", "a"}
		lock, err := redislock.ObtainMulti(ctx, rdb, keys, ttl, nil)
		require.NoError(t, err)

		keys[0] = "changed by the caller"
		lock.Keys()[1] = "changed by the caller"
		assert.Equal(t, []string{"a", "b", "a"}, lock.Keys())
		require.NoError(t, lock.Refresh(ctx, ttl, nil))
		require.NoError(t, lock.Release(ctx))
		requireGone(t, rdb, "a", "b")
	})
}

// There may be more keys than Lua can unpack.
func TestObtainMulti_manyKeys(t *testing.T) {
	t.Parallel()
	keys := make([]string, 20_000)
	for i := range keys {
		keys[i] = fmt.Sprint("key", i)
	}
	rdb := redistest.Start(t).Client()

	lock, err := redislock.ObtainMulti(t.Context(), rdb, keys, ttl, nil)
	require.NoError(t, err)
	require.NoError(t, lock.Refresh(t.Context(), ttl, nil))
	require.NoError(t, lock.Release(t.Context()))
	requireGone(t, rdb, keys...)
}

// Do runs its function under the lock, and returns the error of the function as it is.
func TestDo(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		locker := redislock.New(rdb)
		for _, want := range []error{nil, errors.New("failure")} {
			runs := 0
			err := locker.Do(t.Context(), key, ttl, nil, func(ctx context.Context) error {
				runs++
				assert.NoError(t, ctx.Err())
				_, err := locker.Obtain(ctx, key, ttl, nil)
				assert.Equal(t, redislock.ErrNotObtained, err)
				return want
			})
			assert.Equal(t, want, err)
			assert.Equal(t, 1, runs)
			requireGone(t, rdb, key)
		}

		err := locker.Do(t.Context(), key, ttl, nil, func(context.Context) error { return redislock.ErrNotObtained })
		assert.ErrorContains(t, err, "the function has run", "it must not look as if the work had been skipped")

		obtain(t, rdb, nil)
		err = locker.Do(t.Context(), key, ttl, nil, func(context.Context) error { panic("held by another") })
		assert.Equal(t, redislock.ErrNotObtained, err)
	})
}

// Do reports a loss beside the error of its function, whether the watchdog has noticed it during
// the work, or only the release.
func TestDo_lost(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		for _, watchdog := range []redislock.Watchdog{nil, redislock.NewTickWatchdog(10 * time.Millisecond)} {
			for _, failure := range []error{nil, errors.New("failure")} {
				opt := &redislock.Options{Watchdog: watchdog}
				err := redislock.New(rdb).Do(t.Context(), key, ttl, opt, func(ctx context.Context) error {
					rdb.Del(t.Context(), key)
					if watchdog != nil {
						<-ctx.Done()
						assert.ErrorIs(t, context.Cause(ctx), redislock.ErrLockNotHeld)
					}
					return failure
				})
				assert.ErrorIs(t, err, redislock.ErrLockNotHeld)
				assert.ErrorContains(t, err, "gone or somebody else's")
				if failure != nil {
					assert.ErrorIs(t, err, failure)
				}
			}
		}
	})
}

// The function returns why its context has ended, either the error or the cause. The error of Do
// says only once that the lock was lost.
func TestDo_takesLongerThanTheTTL(t *testing.T) {
	for _, why := range []func(context.Context) error{context.Context.Err, context.Cause} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			err := redislock.New(answering(1)).Do(t.Context(), key, ttl, nil, func(ctx context.Context) error {
				<-ctx.Done()
				assert.Equal(t, lease.Validity(ttl), time.Since(start))
				return why(ctx)
			})
			assert.ErrorIs(t, err, redislock.ErrLockNotHeld)
			assert.Equal(t, 1, strings.Count(err.Error(), redislock.ErrLockNotHeld.Error()))
		})
	}
}

// The caller's context ends while Redis grants the lock. Then the function does not run, and other
// callers can have the lock at once.
func TestDo_contextEndsBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		rdb.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
			defer func() { <-ctx.Done() }()
			return next()
		}))

		opt := &redislock.Options{HoldAtLeast: time.Hour}
		err := redislock.New(rdb).Do(ctx, key, ttl, opt, func(context.Context) error { panic("too late") })
		assert.Equal(t, context.DeadlineExceeded, err)
		requireGone(t, rdb, key)
	})
}

// A function that panics, or ends its goroutine, releases the lock.
func TestDo_panicAndGoexit(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		locker := redislock.New(rdb)
		assert.PanicsWithValue(t, "at work", func() {
			_ = locker.Do(t.Context(), key, ttl, nil, func(context.Context) error { panic("at work") })
		})
		requireGone(t, rdb, key)

		exited := make(chan struct{})
		go func() {
			defer close(exited)
			_ = locker.Do(t.Context(), key, ttl, nil, func(context.Context) error {
				runtime.Goexit()
				return nil
			})
		}()
		<-exited
		requireGone(t, rdb, key)
	})
}

// If the caller's context ends during the work, that is no loss.
func TestDo_contextEndsMeanwhile(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		ctx, cancel := context.WithCancel(t.Context())
		err := redislock.New(rdb).Do(ctx, key, ttl, nil, func(ctx context.Context) error {
			cancel()
			<-ctx.Done()
			return ctx.Err()
		})
		assert.Equal(t, context.Canceled, err)
		requireGone(t, rdb, key)
	})
}

// If only the release fails, the work is done. So this is logged, and is no error.
func TestDo_releaseFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		rdb := redistest.Simulated(t, withoutRetries)
		rdb.AddHook(redistest.FailWhile(&down, errors.New("down")))
		var logged bytes.Buffer
		opt := &redislock.Options{Logger: logTo(&logged)}
		err := redislock.New(rdb).Do(t.Context(), key, ttl, opt, func(context.Context) error {
			down.Store(true)
			return nil
		})
		assert.NoError(t, err)
		assert.Contains(t, logged.String(), "could not be released")
		down.Store(false)
	})
}

// The function may release the lock early. That is neither an error nor logged.
func TestDo_releasedByTheFunction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := make(logLines, 1)
		locker := redislock.New(redistest.Simulated(t))
		release := func(ctx context.Context) error { return redislock.FromContext(ctx).Release(ctx) }
		assert.NoError(t, locker.Do(t.Context(), key, ttl, &redislock.Options{Logger: logTo(log)}, release))
		assert.Empty(t, log)
	})
}

// A helper may take the lock that its caller holds, and wait for itself. The log then says so.
func TestDo_waitsForItself(t *testing.T) {
	const warning = "the holder of a lock waits for the same lock"

	synctest.Test(t, func(t *testing.T) {
		var logged bytes.Buffer
		locker := redislock.New(redistest.Simulated(t)).WithOptions(&redislock.Options{
			MaxWait: 4 * time.Second,
			Logger:  logTo(&logged),
		})
		work := func(context.Context) error { return nil }

		var held context.Context
		err := locker.Do(t.Context(), "outer", time.Minute, nil, func(ctx context.Context) error {
			return locker.Do(ctx, "inner", time.Minute, nil, func(ctx context.Context) error {
				held = ctx
				return locker.Do(ctx, "outer", time.Minute, nil, work)
			})
		})
		assert.ErrorIs(t, err, redislock.ErrNotObtained)
		synctest.Wait() // for the goroutine that logs
		assert.Equal(t, 1, strings.Count(logged.String(), warning))
		assert.Contains(t, logged.String(), "keys=[outer]")

		// The lock was released, and another caller holds it now. Only the context is the same.
		logged.Reset()
		_, err = locker.Obtain(t.Context(), "inner", time.Minute, nil)
		require.NoError(t, err)
		err = locker.Do(context.WithoutCancel(held), "inner", time.Minute, nil, work)
		assert.ErrorIs(t, err, redislock.ErrNotObtained)
		synctest.Wait()
		assert.NotContains(t, logged.String(), warning)
	})
}

// A holder that asks for its own lock is not logged if it gives up soon, or if it does not wait at
// all and Redis is slow.
func TestDo_doesNotWaitForItself(t *testing.T) {
	for delay, opt := range map[time.Duration]*redislock.Options{0: {MaxWait: time.Second}, 5 * time.Second: nil} {
		synctest.Test(t, func(t *testing.T) {
			var answer atomic.Int64
			answer.Store(1)
			locker := redislock.New(scripter{answer: func(context.Context, string) (any, error) {
				time.Sleep(delay)
				return answer.Swap(0), nil
			}})
			log := make(logLines, 1)
			lock, err := locker.Obtain(t.Context(), key, ttl, &redislock.Options{Logger: logTo(log)})
			require.NoError(t, err)

			_, err = locker.Obtain(lock.Context(t.Context()), key, ttl, opt)
			require.ErrorIs(t, err, redislock.ErrNotObtained)
			time.Sleep(10 * time.Second)
			assert.Empty(t, log)
		})
	}
}

func TestDo_withoutFunction(t *testing.T) {
	err := redislock.New(answering(1)).Do(t.Context(), key, ttl, nil, nil)
	require.ErrorContains(t, err, "function for Do is nil")
}

// Two services use the same names on one Redis, which lets each of them access only its own keys.
func TestWithPrefix(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	admin := server.Client()
	// Of both: their refreshes leave together.
	watchdog := redislock.NewTickWatchdog(20 * time.Millisecond)
	kinds := map[string]redislock.Options{
		"plain":   {},
		"token":   {Token: "custom"},
		"fenced":  {FenceKey: "fence"},
		"queue":   {RetryStrategy: redislock.FairQueue(), FenceKey: "fence"},
		"shared":  {Shared: true},
		"limited": {Limit: 2, FenceKey: "fence"},
		"held on": {HoldAtLeast: time.Millisecond},
	}

	var locks []*redislock.Lock
	for _, service := range []string{"billing", "shipping"} {
		server.SetUser(service, "on >secret ~"+service+":* resetchannels &redislock:* +@all")
		rdb := server.Client(func(o *redis.Options) {
			o.Username = service
			o.Password = "secret"
		})
		var recorded recordingObserver
		locker := redislock.New(rdb).WithPrefix(service).WithPrefix(":").WithObserver(&recorded)

		for key, opt := range kinds {
			opt.Watchdog = watchdog
			lock, err := locker.Obtain(t.Context(), key, ttl, &opt)
			require.NoError(t, err, key)
			assert.Equal(t, key, lock.Key())
			left, err := lock.TTL(t.Context())
			require.NoError(t, err, key)
			assert.Positive(t, left, key)
			require.NoError(t, lock.Refresh(t.Context(), ttl, nil), key)
			info, err := redislock.Inspect(t.Context(), rdb, service+":"+key)
			require.NoError(t, err)
			assert.Len(t, info.Holders, 1, key)
			locks = append(locks, lock)
		}
		several, err := locker.ObtainMulti(t.Context(), []string{"one", "two"}, ttl, &redislock.Options{
			Watchdog: watchdog,
			FenceKey: "fence",
		})
		require.NoError(t, err)
		assert.Equal(t, []string{"one", "two"}, several.Keys())
		locks = append(locks, several)

		for _, line := range recorded.read() {
			assert.NotContains(t, line, service, "observers get keys without the prefix")
		}
		_, err = redislock.New(rdb).Obtain(t.Context(), "plain", ttl, nil)
		assert.ErrorContains(t, err, "NOPERM")
	}

	awaitRefresh(t, locks...)
	for _, lock := range locks {
		require.NoError(t, lock.Release(t.Context()), lock.Key())
	}
	require.Eventually(t, func() bool {
		keys := slices.Sorted(slices.Values(admin.Keys(t.Context(), "*").Val()))
		return slices.Equal(keys, []string{"billing:fence", "shipping:fence"})
	}, patience, time.Millisecond)
}

// Candidates with different prefixes do not compete.
func TestWithPrefix_election(t *testing.T) {
	t.Parallel()
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	candidate := func(prefix string) *redislock.Election {
		opt := &redislock.Options{Metadata: "of " + prefix}
		return redislock.NewElection(redislock.New(rdb).WithPrefix(prefix), key, ttl, opt)
	}
	billing := candidate("billing:")
	shipping := candidate("shipping:")

	require.NoError(t, billing.Run(t.Context(), func(ctx context.Context) error {
		return shipping.Run(ctx, func(ctx context.Context) error {
			leader, err := billing.Leader(ctx)
			assert.Equal(t, "of billing:", leader)
			return err
		})
	}))
}

// A release by token finds only keys with the prefix of its client.
func TestWithPrefix_releaseByToken(t *testing.T) {
	t.Parallel()
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, _ []*redis.Client) {
		billing := locker.WithPrefix("billing:")
		lock, err := billing.Obtain(t.Context(), key, ttl, nil)
		require.NoError(t, err)

		assert.Equal(t, redislock.ErrLockNotHeld, locker.ReleaseByToken(t.Context(), key, lock.Token()))
		require.NoError(t, lock.Refresh(t.Context(), ttl, nil))
		require.NoError(t, billing.ReleaseByToken(t.Context(), key, lock.Token()))
		assert.Equal(t, redislock.ErrNotObtained, lock.Refresh(t.Context(), ttl, nil))
	})
}

// Errors name keys as the caller does. A hash tag in the prefix counts.
func TestWithPrefix_errors(t *testing.T) {
	t.Parallel()
	for name, connect := range map[string]func(t *testing.T) redislock.RedisClient{
		"Cluster": func(t *testing.T) redislock.RedisClient { return redistest.StartCluster(t, false).Client() },
		"Ring":    func(t *testing.T) redislock.RedisClient { return ringOf(t, redistest.Embedded(t).Addr()) },
	} {
		t.Run(name, func(t *testing.T) {
			client := connect(t)
			plain := redislock.New(client).WithPrefix("billing:")
			tagged := redislock.New(client).WithPrefix("{billing}:")
			for _, test := range []struct {
				keys []string
				opt  *redislock.Options
			}{
				{[]string{"first", "second"}, nil},
				{[]string{"first"}, &redislock.Options{FenceKey: "second"}},
			} {
				_, err := plain.ObtainMulti(t.Context(), test.keys, ttl, test.opt)
				require.ErrorContains(t, err, `"first"`)
				require.ErrorContains(t, err, `"second"`)
				assert.NotContains(t, err.Error(), "billing")

				lock, err := tagged.ObtainMulti(t.Context(), test.keys, ttl, test.opt)
				require.NoError(t, err)
				require.NoError(t, lock.Release(t.Context()))
			}
		})
	}
}
