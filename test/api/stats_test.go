// The counters of GetStats.

package api_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// Every call is counted once, also if many run at the same time.
func TestStats(t *testing.T) {
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	const workers = 8
	const rounds = 10
	got := statsDuring(func() {
		var working sync.WaitGroup
		for range workers {
			working.Go(func() {
				for range rounds {
					opt := &redislock.Options{RetryStrategy: redislock.LinearBackoff(time.Millisecond)}
					lock, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
					assert.NoError(t, err)
					assert.NoError(t, lock.Refresh(t.Context(), ttl, nil))
					assert.NoError(t, lock.Release(t.Context()))
					assert.Error(t, lock.Refresh(t.Context(), ttl, nil))
					assert.Error(t, lock.Release(t.Context()))
				}
			})
		}
		working.Wait()
	})

	got.Backoff = 0 // depends on the speed of the machine
	const n = workers * rounds
	assert.Equal(t, redislock.Stats{
		Obtain:  redislock.Status{Success: n},
		Refresh: redislock.Status{Success: n, Failed: n},
		Release: redislock.Status{Success: n, Failed: n},
	}, got)
}

// Calls are counted by how they end.
func TestStats_eachResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer int64
		var failure error
		rdb := scripter{answer: func(context.Context, string) (any, error) { return answer, failure }}
		answer = 1
		held := obtain(t, rdb, nil)
		gone := obtain(t, rdb, nil)
		down := obtain(t, rdb, nil)
		canceled, cancel := context.WithCancel(t.Context())
		cancel()

		got := statsDuring(func() {
			require.NoError(t, held.Refresh(t.Context(), ttl, nil))
			require.NoError(t, held.Release(t.Context()))
			answer = 0
			require.Error(t, gone.Refresh(t.Context(), ttl, nil))
			require.Error(t, gone.Release(t.Context()))
			failure = redis.ErrClosed
			require.Error(t, down.Refresh(canceled, ttl, nil))
			require.Error(t, down.Refresh(t.Context(), ttl, nil))
			require.Error(t, down.Release(t.Context()))
			synctest.Wait() // a loss is counted in the background
		})
		assert.Equal(t, redislock.Stats{
			Refresh: redislock.Status{Success: 1, Failed: 1, Error: 1, Cancel: 1},
			Release: redislock.Status{Success: 1, Failed: 1, Error: 1},
			Lost:    1,
		}, got)
	})
}

// Every field of Stats counts something.
func TestStats_everyField(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		rdb := redistest.Simulated(t)
		watched := &redislock.Options{Watchdog: redislock.NewTickWatchdog(0)}

		grown := statsDuring(func() {
			lock := obtain(t, rdb, watched)
			_, _ = redislock.Obtain(ctx, rdb, key, ttl, nil)
			_, _ = redislock.Obtain(ctx, rdb, key, 0, nil)
			_, _ = redislock.Obtain(ctx, rdb, key, ttl, &redislock.Options{MaxWait: time.Second})
			_ = lock.Refresh(ctx, 0, nil)
			_ = lock.Refresh(canceled, ttl, nil)
			time.Sleep(ttl)
			rdb.Del(ctx, key)
			time.Sleep(ttl)
			_ = lock.Release(ctx)

			_ = obtain(t, rdb, nil).Release(ctx)
			_ = obtain(t, rdb, nil).Release(canceled)
			_ = new(redislock.Lock).Release(ctx)
		})
		for field, count := range redistest.Counters(grown) {
			assert.Positive(t, count, "Stats.%s has not grown: let GetStats read it, and this test move it", field)
		}
	})
}
