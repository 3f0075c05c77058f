// The waits of each RetryStrategy.

package api_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
)

// backoffs returns the next n waits of a strategy.
func backoffs(strategy redislock.RetryStrategy, n int) []time.Duration {
	backoffs := make([]time.Duration, n)
	for i := range backoffs {
		backoffs[i] = strategy.NextBackoff()
	}
	return backoffs
}

func TestNoRetry(t *testing.T) {
	assert.Equal(t, []time.Duration{0, 0}, backoffs(redislock.NoRetry(), 2))
}

func TestLinearBackoff(t *testing.T) {
	assert.Equal(t, []time.Duration{time.Second, time.Second}, backoffs(redislock.LinearBackoff(time.Second), 2))
}

func TestExponentialBackoff(t *testing.T) {
	const ms = time.Millisecond
	assert.Equal(t, []time.Duration{4 * ms, 8 * ms, 16 * ms, 32 * ms},
		backoffs(redislock.ExponentialBackoff(0, 0), 4))
	assert.Equal(t, []time.Duration{10 * ms, 10 * ms, 16 * ms, 20 * ms, 20 * ms},
		backoffs(redislock.ExponentialBackoff(10*ms, 20*ms), 5))

	for i, backoff := range backoffs(redislock.ExponentialBackoff(0, 0), 100) {
		assert.Positive(t, backoff, "wait %d", i)
	}
}

func TestLimitRetry(t *testing.T) {
	second := redislock.LinearBackoff(time.Second)
	assert.Equal(t, []time.Duration{time.Second, time.Second, 0, 0}, backoffs(redislock.LimitRetry(second, 2), 4))
	assert.Zero(t, redislock.LimitRetry(second, 0).NextBackoff())
	assert.Zero(t, redislock.LimitRetry(second, -1).NextBackoff())
	assert.Zero(t, redislock.LimitRetry(nil, 1).NextBackoff())
}

// Goroutines that share a strategy get no more retries than it has.
func TestLimitRetry_sharedByGoroutines(t *testing.T) {
	const retries = 1000
	limited := redislock.LimitRetry(redislock.LinearBackoff(time.Second), retries)
	var granted atomic.Int32
	var goroutines sync.WaitGroup
	for range 8 {
		goroutines.Go(func() {
			for range retries {
				if limited.NextBackoff() > 0 {
					granted.Add(1)
				}
			}
		})
	}
	goroutines.Wait()
	assert.EqualValues(t, retries, granted.Load())
}

// Within LimitRetry, a FairQueue polls. The waits vary, so that callers do not try at the same
// time.
func TestLimitRetry_ofAFairQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := statsDuring(func() {
			opt := &redislock.Options{RetryStrategy: redislock.LimitRetry(redislock.FairQueue(), 2)}
			_, err := redislock.Obtain(t.Context(), answering(0), key, ttl, opt)
			assert.Equal(t, redislock.ErrNotObtained, err)
		})
		assert.EqualValues(t, 2, got.Backoff)
	})
	for _, backoff := range backoffs(redislock.FairQueue(), 100) {
		assert.Greater(t, backoff, 20*time.Millisecond)
		assert.Less(t, backoff, 80*time.Millisecond)
	}
}

// Calls may share one Options value. Each call has all retries, and begins with short waits.
func TestRetryStrategy_sharedOptions(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		strategy redislock.RetryStrategy
		want     time.Duration
	}{
		"limited":     {redislock.LimitRetry(redislock.LinearBackoff(20*ms), 5), 100 * ms},
		"exponential": {redislock.LimitRetry(redislock.ExponentialBackoff(0, 0), 3), 28 * ms},
		"limited exponential": {
			redislock.LimitRetry(redislock.LimitRetry(redislock.ExponentialBackoff(0, 0), 2), 9),
			12 * ms,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				opt := &redislock.Options{RetryStrategy: test.strategy}
				for range 3 {
					start := time.Now()
					_, err := redislock.Obtain(t.Context(), answering(0), key, ttl, opt)
					require.Equal(t, redislock.ErrNotObtained, err)
					require.Equal(t, test.want, time.Since(start))
				}
			})
		})
	}
}
