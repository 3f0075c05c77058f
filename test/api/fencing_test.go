// Fencing tokens, by Options.FenceKey.

package api_test

import (
	"fmt"
	"maps"
	"math"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// Each new holder gets the next number. A holder that obtains its lock again by its token keeps its
// number, whatever other holders do.
func TestFenceToken(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		kinds := maps.Clone(severalHolders)
		kinds["exclusive"] = redislock.Options{}
		for name, opt := range kinds {
			require.NoError(t, rdb.FlushAll(t.Context()).Err())
			opt.FenceKey = "fence"
			obtain := func(token string, want int) *redislock.Lock {
				t.Helper()
				lock := obtain(t, rdb, withToken(opt, token, ""))
				assert.EqualValues(t, want, lock.FenceToken(), name)
				return lock
			}
			me := obtain("me", 1)
			obtain("me", 1)
			if opt.Shared || opt.Limit > 0 {
				you := obtain("you", 2)
				obtain("me", 1)
				require.NoError(t, you.Release(t.Context()))
			} else {
				// As if another lock had the counter, too.
				require.NoError(t, rdb.Incr(t.Context(), "fence").Err())
			}
			require.NoError(t, me.Release(t.Context()))
			obtain("me", 3)
			assert.EqualValues(t, -1, rdb.PTTL(t.Context(), "fence").Val(), "the counter has no TTL")
		}
	})
}

// A lock of several keys has one number. It gets a new one if one of the keys was free, because
// another caller may have had that key.
func TestFenceToken_severalKeys(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		opt := &redislock.Options{FenceKey: "fence", Token: "me"}
		obtain := func(want int) *redislock.Lock {
			t.Helper()
			lock, err := redislock.ObtainMulti(t.Context(), rdb, []string{"a", "b"}, ttl, opt)
			require.NoError(t, err)
			assert.EqualValues(t, want, lock.FenceToken())
			return lock
		}
		obtain(1)
		obtain(1)
		require.NoError(t, rdb.Del(t.Context(), "b").Err())
		lock := obtain(2)
		require.NoError(t, lock.Release(t.Context()))
		assert.Equal(t, "2", rdb.Get(t.Context(), "fence").Val(), "the release leaves the counter alone")
	})
}

// A token that holds a lock without a number gets one later.
func TestFenceToken_forALockHeldWithoutOne(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		obtain(t, rdb, &redislock.Options{Token: "me"})
		lock := obtain(t, rdb, &redislock.Options{Token: "me", FenceKey: "fence"})
		assert.EqualValues(t, 1, lock.FenceToken())
	})
}

// Lua confuses integers above 2^53. So a counter that has reached this gives no more numbers. Like
// a counter that is no number, it is an error before the lock is taken.
func TestFenceToken_range(t *testing.T) {
	t.Parallel()
	rdb := redistest.Start(t).Client()
	for _, opt := range []redislock.Options{
		{}, *fair(), {Shared: true}, {Limit: 2}, *reader(), {Limit: 2, RetryStrategy: redislock.FairQueue()},
	} {
		opt.FenceKey = "fence"
		for last, next := range map[any]int64{
			0: 1, 1<<53 - 1: 1 << 53, 1 << 53: 0, 1<<53 + 1: 0, math.MaxInt64: 0, -1: 0, "seven": 0,
		} {
			require.NoError(t, rdb.FlushAll(t.Context()).Err())
			require.NoError(t, rdb.Set(t.Context(), "fence", last, 0).Err())
			lock, err := redislock.Obtain(t.Context(), rdb, key, time.Minute, &opt)
			assert.Equal(t, next, lock.FenceToken())
			if next > 0 {
				require.NoError(t, err)
				continue
			}
			assert.ErrorContains(t, err, `"fence"`)
			assert.NotErrorIs(t, err, redislock.ErrNotObtained)
			assert.Equal(t, []string{"fence"}, rdb.Keys(t.Context(), "*").Val(), "nothing else is left")
			assert.Equal(t, fmt.Sprint(last), rdb.Get(t.Context(), "fence").Val())
		}
	}
}
