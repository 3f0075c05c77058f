package main

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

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
				if locks.inTurn(ctx, "hot", work) == nil {
					served.Add(1)
				}
			})
			time.Sleep(167 * time.Millisecond)
		}
		requests.Wait()
		assert.GreaterOrEqual(t, served.Load(), int64(15))
	})
}
