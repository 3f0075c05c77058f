// Tests of upstream's own situations.

package compat

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// A flaky client fails to run some scripts. failures is the number of them.
type flaky struct {
	redis.Scripter
	failures atomic.Int32
}

var errFlaky = errors.New("flaky")

func (f *flaky) EvalSha(ctx context.Context, sha string, keys []string, args ...any) *redis.Cmd {
	if f.failures.Add(-1) >= 0 {
		return redis.NewCmdResult(nil, errFlaky)
	}
	return f.Scripter.EvalSha(ctx, sha, keys, args...)
}

// Upstream's users write tests like upstream's own. Each has a new client, and locks that last for
// a few milliseconds, which is less than some connections take. The results have to be those of
// upstream's package, even on a busy machine.
func TestSituations(t *testing.T) {
	const ms = time.Millisecond
	polling := func(wait time.Duration, times int) *redislock.Options {
		return &redislock.Options{RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(wait), times)}
	}
	obtain := func(t *testing.T, rdb redis.Scripter, ttl time.Duration, opt *redislock.Options) *redislock.Lock {
		lock, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
		require.NoError(t, err)
		return lock
	}
	expired := func(t *testing.T, rdb redis.Scripter) *redislock.Lock {
		lock := obtain(t, rdb, 5*ms, nil)
		time.Sleep(10 * ms)
		return lock
	}

	for name, situation := range map[string]func(t *testing.T, rdb *redis.Client){
		"refreshed after the TTL": func(t *testing.T, rdb *redis.Client) {
			assert.Equal(t, redislock.ErrNotObtained, expired(t, rdb).Refresh(t.Context(), ttl, nil))
		},
		"refreshed after the TTL, with retries": func(t *testing.T, rdb *redis.Client) {
			lock, start := expired(t, rdb), time.Now()
			assert.Equal(t, redislock.ErrNotObtained, lock.Refresh(t.Context(), ttl, polling(time.Minute, 2)))
			assert.Less(t, time.Since(start), time.Minute, "no retry brings it back")
		},
		"released after the TTL": func(t *testing.T, rdb *redis.Client) {
			lock := expired(t, rdb)
			assert.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
			assert.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()), "the deferred one")
		},
		"released by its second owner": func(t *testing.T, rdb *redis.Client) {
			lock := obtain(t, rdb, ttl, nil)
			require.NoError(t, rdb.Set(t.Context(), key, "another", 0).Err())
			assert.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
			assert.Equal(t, "another", rdb.Get(t.Context(), key).Val())
		},
		"obtained when the other one expires": func(t *testing.T, rdb *redis.Client) {
			obtain(t, rdb, 20*ms, nil)
			assert.NoError(t, obtain(t, rdb, ttl, polling(20*ms, 3)).Release(t.Context()))
		},
		"obtained again by the token": func(t *testing.T, rdb *redis.Client) {
			obtain(t, rdb, ttl, &redislock.Options{Token: "mine", Metadata: "first"})
			_, err := redislock.Obtain(t.Context(), rdb, key, ttl, nil)
			assert.Equal(t, redislock.ErrNotObtained, err)
			again := obtain(t, rdb, ttl, &redislock.Options{Token: "mine", Metadata: "second"})
			assert.Equal(t, "mine second", again.Token()+" "+again.Metadata())
		},
		"not obtained": func(t *testing.T, rdb *redis.Client) {
			held := obtain(t, rdb, ttl, nil)
			_, err := redislock.Obtain(t.Context(), rdb, key, ttl, polling(5*ms, 2))
			assert.Equal(t, redislock.ErrNotObtained, err)

			ctx, cancel := context.WithTimeout(t.Context(), 20*ms)
			defer cancel()
			opt := &redislock.Options{RetryStrategy: redislock.LinearBackoff(5 * ms)}
			lock, err := redislock.Obtain(ctx, rdb, key, ttl, opt)
			assert.ErrorIs(t, err, redislock.ErrNotObtained)
			assert.ErrorIs(t, err, context.DeadlineExceeded)
			assert.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()), "a nil lock")

			assert.NoError(t, held.Release(t.Context()))
		},
		"a refresh that fails for a while": func(t *testing.T, rdb *redis.Client) {
			client := &flaky{Scripter: rdb}
			lock := obtain(t, client, time.Hour, nil)
			client.failures.Store(2)
			assert.NoError(t, lock.Refresh(t.Context(), ttl, polling(5*ms, 5)))

			client.failures.Store(10)
			assert.ErrorIs(t, lock.Refresh(t.Context(), ttl, polling(5*ms, 2)), errFlaky)
		},
		"one of a hundred": func(t *testing.T, rdb *redis.Client) {
			var obtained atomic.Int32
			var all sync.WaitGroup
			for range 100 {
				all.Go(func() {
					if _, err := redislock.Obtain(t.Context(), rdb, key, ttl, nil); err == nil {
						obtained.Add(1)
					} else {
						assert.Equal(t, redislock.ErrNotObtained, err)
					}
				})
			}
			all.Wait()
			assert.EqualValues(t, 1, obtained.Load())
		},
		"several keys": func(t *testing.T, rdb *redis.Client) {
			first, err := redislock.ObtainMulti(t.Context(), rdb, []string{"a", "b"}, ttl, nil)
			require.NoError(t, err)
			_, err = redislock.ObtainMulti(t.Context(), rdb, []string{"b", "c"}, ttl, nil)
			assert.Equal(t, redislock.ErrNotObtained, err)

			require.NoError(t, first.Release(t.Context()))
			both, err := redislock.ObtainMulti(t.Context(), rdb, []string{"b", "c"}, ttl, nil)
			require.NoError(t, err)
			assert.NoError(t, both.Release(t.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) { situation(t, redistest.Start(t).Client()) })
	}
}
