// Calls that wait for Redis, but not for other holders.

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

const errLoading = redistest.Refusal("LOADING Redis is loading the dataset in memory")

// mayRefuse returns a function that makes servers refuse all commands until the time has passed.
func mayRefuse(nodes ...*redis.Client) (refuseFor func(time.Duration)) {
	var refusing atomic.Bool
	for _, node := range nodes {
		node.AddHook(redistest.FailWhile(&refusing, errLoading))
	}
	return func(length time.Duration) {
		refusing.Store(true)
		time.AfterFunc(length, func() { refusing.Store(false) })
	}
}

// A call returns at once if the lock is taken, however it has got the strategy.
func TestSkipIfTaken_taken(t *testing.T) {
	t.Parallel()
	skip := &redislock.Options{RetryStrategy: redislock.SkipIfTaken()}
	for name, test := range map[string]struct{ client, call *redislock.Options }{
		"of the call":           {nil, skip},
		"of the client":         {skip, nil},
		"with a MaxWait":        {skip, &redislock.Options{MaxWait: time.Hour}},
		"in place of the queue": {fair(), skip},
		"within LimitRetry":     {nil, &redislock.Options{RetryStrategy: redislock.LimitRetry(skip.RetryStrategy, 9)}},
	} {
		t.Run(name, func(t *testing.T) {
			inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, _ []*redis.Client) {
				_, err := locker.Obtain(t.Context(), key, ttl, nil)
				require.NoError(t, err)
				locker = locker.WithOptions(test.client)

				start := time.Now()
				_, err = locker.Obtain(t.Context(), key, ttl, test.call)
				assert.Equal(t, redislock.ErrNotObtained, err)
				_, err = locker.ObtainMulti(t.Context(), []string{"free", key}, ttl, test.call)
				assert.Equal(t, redislock.ErrNotObtained, err)
				assert.Zero(t, time.Since(start))
			})
		})
	}
}

// After an outage, a call gets a free lock, and skips a taken one.
func TestSkipIfTaken_outlastsAnOutage(t *testing.T) {
	t.Parallel()
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
		refuseFor := mayRefuse(nodes...)
		skip := &redislock.Options{RetryStrategy: redislock.SkipIfTaken()}
		for _, want := range []error{nil, redislock.ErrNotObtained} {
			synctest.Wait() // all nodes have answered
			refuseFor(20 * time.Second)
			start := time.Now()
			_, err := locker.Obtain(t.Context(), key, ttl, skip)
			assert.Equal(t, want, err)
			assert.InDelta(t, 21, time.Since(start).Seconds(), 1)
		}
	})
}

// An outage ends a call at its MaxWait or its deadline or, with neither, after the TTL.
func TestSkipIfTaken_limit(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ maxWait, timeout, want time.Duration }{
		{want: ttl},
		{maxWait: 2 * ttl, want: 2 * ttl},
		{timeout: 3 * ttl, want: 3 * ttl},
	} {
		inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
			ctx := t.Context()
			if test.timeout > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, test.timeout)
				defer cancel()
			}
			refuseFor := mayRefuse(nodes...)
			refuseFor(time.Hour)

			start := time.Now()
			opt := &redislock.Options{RetryStrategy: redislock.SkipIfTaken(), MaxWait: test.maxWait}
			_, err := locker.Obtain(ctx, key, ttl, opt)
			assert.ErrorIs(t, err, errLoading)
			assert.NotErrorIs(t, err, redislock.ErrNotObtained)
			assert.Equal(t, test.want, time.Since(start))
		})
	}
}

// Redis refuses a try, and then hangs. The call still ends at its MaxWait.
func TestSkipIfTaken_hangsAfterARefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rdb := scripter{answer: func(ctx context.Context, script string) (any, error) {
			if script == "obtain" {
				return nil, errLoading
			}
			<-ctx.Done()
			return nil, ctx.Err()
		}}
		start := time.Now()
		opt := &redislock.Options{RetryStrategy: redislock.SkipIfTaken(), MaxWait: time.Second}
		_, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
		assert.ErrorIs(t, err, errLoading)
		assert.Equal(t, time.Second, time.Since(start))
	})
}

// After a failed try, a call does not release the lock that another call holds by the same token.
func TestSkipIfTaken_customToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t, withoutRetries)
		refuseFor := mayRefuse(rdb)
		opt := &redislock.Options{RetryStrategy: redislock.SkipIfTaken(), Token: "me", FenceKey: "fence"}
		first := obtain(t, rdb, opt)
		refuseFor(time.Second)
		assert.Equal(t, first.FenceToken(), obtain(t, rdb, opt).FenceToken(), "the lock was free in between")
	})
}

// A call does not take its own lock, whose reply was lost, for that of another caller.
func TestSkipIfTaken_lostReply(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		rdb := mayHang(t, redistest.Simulated(t), &hangs)
		warmUp(t, rdb, nil)

		hangs.Store(true)
		time.AfterFunc(30*time.Second, func() { hangs.Store(false) })
		obtain(t, rdb, &redislock.Options{RetryStrategy: redislock.SkipIfTaken()})
	})
}

// A semaphore is taken when all of its places are.
func TestSkipIfTaken_semaphore(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		opt := &redislock.Options{Limit: 2, RetryStrategy: redislock.SkipIfTaken()}
		obtain(t, rdb, opt)
		obtain(t, rdb, opt)
		_, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
		assert.Equal(t, redislock.ErrNotObtained, err)
	})
}

// If the client has a FairQueue, the release hands the lock to the next waiter in the same step.
func TestSkipIfTaken_handsOver(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		locker := redislock.New(rdb).WithOptions(fair())
		sent := recordCommands(rdb)
		lock, err := locker.Obtain(t.Context(), key, ttl, &redislock.Options{RetryStrategy: redislock.SkipIfTaken()})
		require.NoError(t, err)
		waiters := newWaiterGroup(t, rdb, key)
		waiters.join(t.Context(), locker, "next", nil)

		waiters.requireServed(lock, "next")
		assert.NotContains(t, sent(), "release", "that script hands nothing over")
	})
}

// Refresh keeps trying during an outage, too.
func TestSkipIfTaken_refresh(t *testing.T) {
	t.Parallel()
	inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
		refuseFor := mayRefuse(nodes...)
		lock, err := locker.Obtain(t.Context(), key, ttl, nil)
		require.NoError(t, err)
		synctest.Wait()

		refuseFor(5 * time.Second)
		assert.NoError(t, lock.Refresh(t.Context(), ttl, &redislock.Options{RetryStrategy: redislock.SkipIfTaken()}))
	})
}

// A call does not take what an unanswered try has left on a quorum for the lock of another caller.
func TestSkipIfTaken_lostRepliesOfAQuorum(t *testing.T) {
	t.Parallel()
	for range 20 { // the release in the background races with the next try
		onQuorum(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
			until := time.Now().Add(5 * time.Second)
			for _, node := range nodes {
				warmUp(t, node, nil)
				node.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
					if time.Now().After(until) {
						return next()
					}
					if redistest.CommandName(cmds[0]) == "obtain" {
						_ = next()
					}
					return io.EOF
				}))
			}

			_, err := locker.Obtain(t.Context(), key, ttl, &redislock.Options{RetryStrategy: redislock.SkipIfTaken()})
			assert.NoError(t, err)
		})
	}
}
