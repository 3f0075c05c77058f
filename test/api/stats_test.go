// The counters of GetStats.

package api_test

import (
	"context"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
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
		var full atomic.Bool
		rdb.AddHook(redistest.FailWhile(&full, redistest.Refusal("OOM")))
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

			full.Store(true)
			_, _ = redislock.Obtain(ctx, rdb, key, ttl, &redislock.Options{MaxWait: time.Second})
		})
		for field, count := range redistest.Counters(grown) {
			assert.Positive(t, count, "Stats.%s has not grown: let GetStats read it, and this test move it", field)
		}
	})
}

// Outage grows for as long as Redis fails, although no call returns. It does not grow while callers
// wait for each other, or a watchdog succeeds.
func TestStats_outage(t *testing.T) {
	const long = time.Hour
	callers := map[string]func(context.Context, *redislock.Client){
		"polling": func(ctx context.Context, locker *redislock.Client) {
			_, _ = locker.Obtain(ctx, key, ttl, &redislock.Options{
				RetryStrategy: redislock.LinearBackoff(5 * time.Second),
				MaxWait:       long,
			})
		},
		"candidate": func(ctx context.Context, locker *redislock.Client) {
			opt := &redislock.Options{RetryStrategy: redislock.FairQueue()}
			_ = candidate(locker, opt).Run(ctx, func(context.Context) error { return nil })
		},
		"watchdog": func(ctx context.Context, locker *redislock.Client) {
			opt := &redislock.Options{Watchdog: redislock.NewTickWatchdog(5 * time.Second)}
			_ = locker.Do(ctx, "another", long, opt, func(ctx context.Context) error {
				<-ctx.Done()
				return nil
			})
		},
	}
	failures := map[string]func() error{
		"away":    func() error { return &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED} },
		"hangs":   func() error { time.Sleep(5 * time.Second); return os.ErrDeadlineExceeded },
		"refuses": func() error { return redistest.Refusal("MISCONF the disk is full") },
	}
	grows := func(within time.Duration) bool { return statsDuring(func() { time.Sleep(within) }).Outage > 0 }

	for name, call := range callers {
		for how, fail := range failures {
			t.Run(name+" "+how, func(t *testing.T) {
				inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
					var failing atomic.Bool
					for _, node := range nodes {
						node.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
							if failing.Load() {
								return fail()
							}
							return next()
						}))
					}
					_, err := locker.Obtain(t.Context(), key, long, nil)
					require.NoError(t, err)
					go call(t.Context(), locker)
					assert.False(t, grows(6*time.Second), "before the outage")

					failing.Store(true)
					defer failing.Store(false)
					assert.True(t, grows(time.Minute), "at its beginning")
					assert.True(t, grows(time.Minute), "in its second minute")
					assert.True(t, grows(time.Minute), "in its third minute")
				})
			})
		}
	}
}

// A refresh of the watchdog may meet one of the holder on the nodes of a quorum. That is no outage.
func TestStats_refreshesMeetOnAQuorum(t *testing.T) {
	onQuorum(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
		var slow atomic.Bool
		for _, node := range nodes {
			node.AddHook(redistest.While(&slow, func(_ []redis.Cmder, next func() error) error {
				time.Sleep(time.Second)
				return next()
			}))
		}

		lock, err := locker.Obtain(t.Context(), key, ttl, &redislock.Options{Watchdog: redislock.NewTickWatchdog(0)})
		require.NoError(t, err)
		synctest.Wait()
		slow.Store(true)

		got := statsDuring(func() {
			for start := time.Now(); time.Since(start) < ttl/2; {
				require.NoError(t, lock.Refresh(t.Context(), ttl, nil))
			}
		})
		assert.Positive(t, got.WatchdogTick)
		assert.Zero(t, got.Outage)
	})
}

// A delegatingWatchdog runs for the time own, and lets a TickWatchdog run for the time delegated.
type delegatingWatchdog struct{ own, delegated time.Duration }

func (w delegatingWatchdog) Start(ctx context.Context, lock *redislock.Lock, ttl time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	time.AfterFunc(w.delegated, cancel)
	go redislock.NewTickWatchdog(0).Start(ctx, lock, ttl)
	time.Sleep(w.own)
}

func (delegatingWatchdog) Stop() {}

// A lock with two watchdogs counts once, until both have stopped.
func TestStats_twoWatchdogsOfALock(t *testing.T) {
	for name, watchdog := range map[string]delegatingWatchdog{
		"the custom one ends first":   {own: time.Second, delegated: 3 * time.Second},
		"the TickWatchdog ends first": {own: 3 * time.Second, delegated: time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			got := statsDuring(func() {
				obtain(t, answering(1), &redislock.Options{Watchdog: watchdog})
				time.Sleep(2 * time.Second)
			})
			assert.Equal(t, redislock.Stats{Obtain: redislock.Status{Success: 1}, Watchdog: 1}, got, name)

			got = statsDuring(func() { time.Sleep(2 * time.Second) })
			assert.Equal(t, redislock.Stats{WatchdogDone: 1}, got, name)
		})
	}
}

// A custom watchdog may return before its TickWatchdog has started. One lock is being refreshed.
func TestStats_watchdogReturnsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lock *redislock.Lock
		got := statsDuring(func() {
			lock = obtain(t, answering(1), &redislock.Options{Watchdog: delegatingWatchdog{delegated: time.Hour}})
			synctest.Wait()
		})
		assert.EqualValues(t, 1, got.Watchdog-got.WatchdogDone)
		assert.NoError(t, lock.Release(t.Context()))
	})
}
