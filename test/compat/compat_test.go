// Package compat tests what processes of upstream's module and of this one do to each other's
// locks.
package compat

import (
	"context"
	"testing"
	"time"

	upstream "example.com/upstream"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// withSeveralHolders runs a test for each kind of lock that has several holders. Each has a server
// of its own.
func withSeveralHolders(t *testing.T, test func(t *testing.T, rdb *redis.Client, opt *redislock.Options)) {
	t.Parallel()
	for name, opt := range map[string]redislock.Options{
		"shared":           {Shared: true},
		"limited":          {Limit: 2},
		"shared, in turn":  {Shared: true, RetryStrategy: redislock.FairQueue()},
		"limited, in turn": {Limit: 2, RetryStrategy: redislock.FairQueue()},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, redistest.Start(t).Client(), &opt)
		})
	}
}

// While a lock of this module has several holders, it refuses upstream's callers, whatever their
// options are.
func TestUpstream_isRefused(t *testing.T) {
	withSeveralHolders(t, func(t *testing.T, rdb *redis.Client, opt *redislock.Options) {
		first, second := obtain(t, rdb, opt), obtain(t, rdb, opt)
		old := upstream.New(rdb)
		requireRefused := func() {
			t.Helper()
			for _, options := range []*upstream.Options{
				nil,
				{Token: first.Token()},
				{Token: "0", Metadata: "more"},
				{RetryStrategy: upstream.LimitRetry(upstream.LinearBackoff(time.Millisecond), 3)},
			} {
				_, err := old.Obtain(t.Context(), key, ttl, options)
				require.Equal(t, upstream.ErrNotObtained, err, "%+v", options)
				_, err = old.ObtainMulti(t.Context(), []string{"free", key}, ttl, options)
				require.Equal(t, upstream.ErrNotObtained, err, "%+v", options)
			}
		}

		requireRefused()
		require.NoError(t, first.Refresh(t.Context(), ttl, nil))
		require.NoError(t, second.Refresh(t.Context(), ttl, nil))

		require.NoError(t, second.Release(t.Context()))
		requireRefused()
		require.NoError(t, first.Refresh(t.Context(), ttl, nil))

		require.NoError(t, first.Release(t.Context()))
		lock, err := old.Obtain(t.Context(), key, ttl, nil)
		require.NoError(t, err)
		require.NoError(t, lock.Release(t.Context()))
	})
}

// A lock that upstream's module holds has no other holders. Inspect shows it, and ReleaseByToken
// releases it.
func TestUpstream_holds(t *testing.T) {
	withSeveralHolders(t, func(t *testing.T, rdb *redis.Client, opt *redislock.Options) {
		lock, err := upstream.Obtain(t.Context(), rdb, key, ttl, &upstream.Options{Metadata: " and more"})
		require.NoError(t, err)
		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			_, err := redislock.Obtain(ctx, rdb, key, ttl, opt)
			cancel()
			if opt.RetryStrategy == nil {
				assert.Equal(t, redislock.ErrNotObtained, err)
			}
			assert.Error(t, err)
			require.NoError(t, lock.Refresh(t.Context(), ttl, nil))
		}

		info, err := redislock.Inspect(t.Context(), rdb, key)
		require.NoError(t, err)
		require.Len(t, info.Holders, 1)
		assert.Equal(t, lock.Token()+" and more", info.Holders[0].Value)
		assert.Greater(t, info.Holders[0].TTL, ttl/2)
		assert.False(t, info.Holders[0].Shared)
		assert.Equal(t, 1, info.Limit)
		assert.Empty(t, info.Waiters)

		locker := redislock.New(rdb)
		assert.Equal(t, redislock.ErrLockNotHeld, locker.ReleaseByToken(t.Context(), key, "another"))
		require.NoError(t, locker.ReleaseByToken(t.Context(), key, lock.Token()))
		assert.Equal(t, upstream.ErrLockNotHeld, lock.Release(t.Context()))
		require.NoError(t, obtain(t, rdb, opt).Release(t.Context()))
	})
}

// A lock of upstream's module has expired. Its late holder does nothing to the new ones.
func TestUpstream_isLate(t *testing.T) {
	withSeveralHolders(t, func(t *testing.T, rdb *redis.Client, opt *redislock.Options) {
		late, err := upstream.Obtain(t.Context(), rdb, key, ttl, nil)
		require.NoError(t, err)
		require.NoError(t, rdb.Del(t.Context(), key).Err()) // as if its TTL had passed
		locks := []*redislock.Lock{obtain(t, rdb, opt), obtain(t, rdb, opt)}

		assert.Equal(t, upstream.ErrNotObtained, late.Refresh(t.Context(), ttl/4, nil))
		assert.Equal(t, upstream.ErrLockNotHeld, late.Release(t.Context()))
		left, err := late.TTL(t.Context())
		require.NoError(t, err)
		assert.Zero(t, left)

		for _, lock := range locks {
			left, err := lock.TTL(t.Context())
			require.NoError(t, err)
			assert.Greater(t, left, ttl/2)
			require.NoError(t, lock.Release(t.Context()))
		}
	})
}

// A release by upstream's module does not notify the waiters. They find out when they ask Redis.
func TestUpstream_releases(t *testing.T) {
	t.Parallel()
	rdb := redistest.Start(t).Client()
	lock, err := upstream.Obtain(t.Context(), rdb, key, ttl, nil)
	require.NoError(t, err)
	results := make(chan error, 2)
	for range 2 {
		go func() {
			_, err := redislock.Obtain(t.Context(), rdb, key, ttl, &redislock.Options{
				Shared:        true,
				RetryStrategy: redislock.FairQueue(),
			})
			results <- err
		}()
	}
	require.Eventually(t, func() bool {
		info, err := redislock.Inspect(t.Context(), rdb, key)
		return err == nil && len(info.Waiters) == 2
	}, 20*time.Second, time.Millisecond)

	require.NoError(t, lock.Release(t.Context()))
	for range 2 {
		select {
		case err := <-results:
			require.NoError(t, err)
		case <-time.After(20 * time.Second):
			require.Fail(t, "no waiter was served")
		}
	}

	_, err = upstream.Obtain(t.Context(), rdb, key, ttl, nil)
	assert.ErrorIs(t, err, upstream.ErrNotObtained)
}
