// The report of a lost lock to observers and the log.

package api_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// A slowReceiver is a log and an observer of holds that takes a while for each report.
type slowReceiver struct {
	takes    time.Duration
	received atomic.Int32
}

func (r *slowReceiver) Write(line []byte) (int, error) {
	time.Sleep(r.takes)
	r.received.Add(1)
	return len(line), nil
}

func (r *slowReceiver) Begin(ctx context.Context, op redislock.Operation) (context.Context, func(redislock.Outcome)) {
	if op.Name != redislock.OpHold {
		return ctx, nil
	}
	return ctx, func(redislock.Outcome) { _, _ = r.Write(nil) }
}

// A program may exit after Do, so a loss has been observed and logged by then, however it was
// found. A receiver that blocks holds up the caller for only a second.
func TestDo_awaitsTheReportOfALoss(t *testing.T) {
	t.Parallel()
	for name, finder := range map[string]struct {
		watchdog *redislock.TickWatchdog
		works    time.Duration
	}{
		"by the watchdog": {redislock.NewTickWatchdog(0), ttl},
		"by the timer":    {nil, ttl},
		"by the release":  {nil, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rdb := redistest.Simulated(t)
				lose := func(receiver *slowReceiver) (waited time.Duration) {
					var worked time.Time
					opt := &redislock.Options{Watchdog: finder.watchdog, Logger: logTo(receiver)}
					locker := redislock.New(rdb).WithObserver(receiver)
					err := locker.Do(t.Context(), key, ttl, opt, func(ctx context.Context) error {
						rdb.Del(ctx, key)
						select {
						case <-ctx.Done():
						case <-time.After(finder.works):
						}
						worked = time.Now()
						return nil
					})
					require.ErrorIs(t, err, redislock.ErrLockNotHeld)
					return time.Since(worked)
				}

				slow := &slowReceiver{takes: 100 * time.Millisecond}
				assert.Equal(t, 200*time.Millisecond, lose(slow))
				assert.EqualValues(t, 2, slow.received.Load())
				assert.Equal(t, time.Second, lose(&slowReceiver{takes: time.Hour}))
			})
		})
	}
}

// The log advises a watchdog only if that would have kept the lock.
func TestLoss_remedy(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		opt     redislock.Options
		deleted bool
		advises bool
	}{
		"expired":             {advises: true},
		"deleted":             {deleted: true},
		"overdue":             {opt: redislock.Options{HoldAtMost: ttl}},
		"overdue by fraction": {opt: redislock.Options{HoldAtMost: ttl/2 + time.Microsecond}},
		"watched in vain":     {opt: redislock.Options{Watchdog: &customWatchdog{}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rdb := redistest.Simulated(t)
				log := make(logLines, 1)
				test.opt.Logger = logTo(log)
				lock := obtain(t, rdb, &test.opt)
				if test.deleted {
					rdb.Del(t.Context(), key)
				} else {
					<-lock.Done()
				}

				require.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
				require.Len(t, log, 1)
				assert.Equal(t, test.advises, strings.Contains(<-log, "a Watchdog, or a longer TTL"))
				assert.Equal(t, test.opt.HoldAtMost > 0, strings.Contains(lock.Err().Error(), "HoldAtMost"))
			})
		})
	}
}
