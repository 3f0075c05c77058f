package main

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/redislocktest"
)

// Three times as many requests come as the lock can serve, and their clients go away after two
// seconds. Each request that gets its turn has time for the work.
func TestLocks_inTurn_rush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locks := newLocks(redislocktest.NewServer(t).Client())
		work := func(ctx context.Context) error {
			time.Sleep(500 * time.Millisecond)
			return ctx.Err()
		}

		var served atomic.Int64
		var requests sync.WaitGroup
		for range 45 {
			requests.Go(func() {
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(2*time.Second, cancel)
				if locks.inTurn(ctx, "hot", time.Second, work) == nil {
					served.Add(1)
				}
			})
			time.Sleep(167 * time.Millisecond)
		}
		requests.Wait()
		assert.GreaterOrEqual(t, served.Load(), int64(15))
	})
}

// Jobs and a request use the same locks. All jobs run, and the request gives up in time.
func TestLocks_inTurn_jobsAndRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locks := newLocks(redislocktest.NewServer(t).Client())
		var ran atomic.Int64
		work := func(context.Context) error {
			ran.Add(1)
			time.Sleep(2 * time.Second)
			return nil
		}

		var jobs sync.WaitGroup
		for range 5 {
			jobs.Go(func() { assert.NoError(t, locks.inTurn(t.Context(), "hot", time.Minute, work)) })
		}
		synctest.Wait()

		start := time.Now()
		assert.ErrorIs(t, locks.inTurn(t.Context(), "hot", time.Second, work), redislock.ErrNotObtained)
		assert.Equal(t, time.Second, time.Since(start))

		jobs.Wait()
		assert.EqualValues(t, 5, ran.Load())
	})
}

// A job outlasts an outage, and a request does not wait for its end.
func TestLocks_inTurn_outage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		locks := newLocks(server.Client())
		work := func(context.Context) error { return nil }

		server.Down()
		time.AfterFunc(3*time.Second, server.Up)
		assert.Error(t, locks.inTurn(t.Context(), "hot", time.Second, work))
		assert.NoError(t, locks.inTurn(t.Context(), "hot", time.Minute, work))
	})
}

// Only a wait longer than the TTL outlasts a holder that has crashed.
func TestLocks_inTurn_crashedHolder(t *testing.T) {
	for maxWait, want := range map[time.Duration]error{
		ttl - time.Second: redislock.ErrNotObtained,
		ttl + time.Second: nil,
	} {
		synctest.Test(t, func(t *testing.T) {
			server := redislocktest.NewServer(t)
			_, err := redislock.Obtain(t.Context(), server.Client(), "hot", ttl, nil)
			require.NoError(t, err)

			work := func(context.Context) error { return nil }
			assert.ErrorIs(t, newLocks(server.Client()).inTurn(t.Context(), "hot", maxWait, work), want)
		})
	}
}
