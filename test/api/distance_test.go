// Watched locks on a Redis that is far away, with intervals that users choose.

package api_test

import (
	"context"
	"fmt"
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

// distantNodes returns a client of a server at each distance, which honors deadlines. As in a
// service that has been running, connections are open and scripts are loaded.
func distantNodes(t *testing.T, distances ...*redistest.Distance) *redislock.Client {
	var nodes []redislock.RedisClient
	for _, distance := range distances {
		near := redistest.Simulated(t, func(o *redis.Options) {
			o.ContextTimeoutEnabled = true
			o.ReadTimeout = 5 * time.Second // the default from go-redis v9.22 on
		})
		far := redistest.Another(t, near, distance.Away)
		openConnections(t, far, 2)
		nodes = append(nodes, far)
	}

	locker := redislock.NewQuorum(nodes...)
	lock, err := locker.Obtain(t.Context(), "first", ttl, every(0))
	require.NoError(t, err)
	time.Sleep(ttl / 2)
	require.NoError(t, lock.Release(t.Context()))
	return locker
}

// every returns the options of a lock that a watchdog refreshes at an interval.
func every(interval time.Duration) *redislock.Options {
	return &redislock.Options{Watchdog: redislock.NewTickWatchdog(interval)}
}

// On a healthy Redis, a watched lock is kept at any interval, and no counter shows a failure.
func TestTickWatchdog_intervalsAndDistances(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	for _, test := range []struct{ ttl, interval, roundTrip time.Duration }{
		{ttl: 20 * ms, interval: ms, roundTrip: 2 * ms},
		{ttl: 100 * ms, interval: 50 * ms, roundTrip: 20 * ms},
		{ttl: 500 * ms, interval: 50 * ms, roundTrip: 40 * ms},
		{ttl: 1500 * ms, interval: 100 * ms, roundTrip: 150 * ms},
		{ttl: 8 * s, interval: s, roundTrip: 700 * ms},
		{ttl: 10 * s, roundTrip: 2500 * ms},
		{ttl: 30 * s, roundTrip: 150 * ms},
	} {
		near := &redistest.Distance{RoundTrip: ms}
		far := &redistest.Distance{RoundTrip: test.roundTrip}
		for name, distances := range map[string][]*redistest.Distance{
			"one server": {far}, "a minority": {near, near, far}, "a majority": {near, far, far},
		} {
			t.Run(fmt.Sprintf("%s at %v, %v of %v", name, test.roundTrip, test.interval, test.ttl), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					lock, err := distantNodes(t, distances...).Obtain(t.Context(), key, test.ttl, every(test.interval))
					require.NoError(t, err)

					counted := statsDuring(func() { time.Sleep(3 * test.ttl) })
					assert.Zero(t, counted.Refresh.Error)
					assert.Zero(t, counted.Outage)
					assert.NoError(t, lock.Release(t.Context()))
				})
			})
		}
	}
}

// A distant majority hangs for less than half of the TTL. The refreshes that have waited meanwhile
// do not keep newer ones from the nodes.
func TestTickWatchdog_distantMajorityHangs(t *testing.T) {
	t.Parallel()
	const ttl = 30 * time.Second
	for _, interval := range []time.Duration{200 * time.Millisecond, time.Second, 0} {
		synctest.Test(t, func(t *testing.T) {
			far := &redistest.Distance{RoundTrip: 600 * time.Millisecond}
			lock, err := distantNodes(t, &redistest.Distance{}, far, far).Obtain(t.Context(), key, ttl, every(interval))
			require.NoError(t, err)

			time.Sleep(4 * time.Second)
			far.Hang(12 * time.Second)
			time.Sleep(ttl + time.Second)
			assert.NoError(t, lock.Release(t.Context()), "with an interval of %v", interval)
		})
	}
}

// Without pipelines, each refresh occupies a connection. So a lock has at most two under way, even
// if it had more while Redis was slow.
func TestTickWatchdog_twoRefreshesWithoutPipelines(t *testing.T) {
	t.Parallel()
	const ms, roundTrip = time.Millisecond, 150 * time.Millisecond
	for _, test := range []struct{ ttl, interval time.Duration }{
		{10 * roundTrip, 10 * ms}, {10 * roundTrip, 170 * ms}, {5 * time.Second, 50 * ms}, {30 * time.Second, 100 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			var delay, underWay atomic.Int64
			locker := redislock.New(scripter{answer: func(context.Context, string) (any, error) {
				underWay.Add(1)
				defer underWay.Add(-1)
				time.Sleep(roundTrip + time.Duration(delay.Load()))
				return int64(1), nil
			}})
			lock, err := locker.Obtain(t.Context(), key, test.ttl, every(test.interval))
			require.NoError(t, err)
			mostUnderWay := func() (most int64) {
				for range 500 {
					time.Sleep(7 * ms)
					synctest.Wait()
					most = max(most, underWay.Load())
				}
				return most
			}
			assert.LessOrEqual(t, mostUnderWay(), int64(2), "%+v", test)

			delay.Store(int64(test.ttl / 4))
			time.Sleep(test.ttl)
			delay.Store(0)
			time.Sleep(test.ttl)
			assert.LessOrEqual(t, mostUnderWay(), int64(2), "%+v, after slow replies", test)

			assert.NoError(t, lock.Release(t.Context()))
			time.Sleep(roundTrip)
		})
	}
}

// Without pipelines, the reply to a refresh decides when the next one begins. All later refreshes
// hang here. Waits have jitter, so the earliest of many runs counts.
func TestTickWatchdog_nextRefreshWithoutPipelines(t *testing.T) {
	t.Parallel()
	const ms, s = time.Millisecond, time.Second
	for name, test := range map[string]struct {
		ttl, interval time.Duration
		takes         time.Duration // the first refresh
		err           error         // of the first refresh
		next          int           // index of the refresh that is checked
		from, to      time.Duration // when that begins, after the first
	}{
		"a reply":          {ttl: 30 * s, interval: 100 * ms, takes: 150 * ms, next: 1, from: 150 * ms, to: 150 * ms},
		"no reply":         {ttl: time.Hour, interval: 100 * ms, takes: 5 * s, next: 1, from: s, to: s},
		"an overtaken one": {ttl: 30 * s, interval: 10 * s, takes: 4 * s, next: 2, from: 9 * s, to: 10 * s},
		"an overtaken failure": {
			ttl: 6 * s, interval: 100 * ms, takes: 510 * ms, err: errLoading, next: 2, from: 750 * ms, to: 990 * ms,
		},
	} {
		earliest := forever
		for range 40 {
			synctest.Test(t, func(t *testing.T) {
				var commands atomic.Int64
				begun := make(chan time.Time, 1000)
				locker := redislock.New(scripter{answer: func(context.Context, string) (any, error) {
					switch commands.Add(1) {
					case 1: // takes the lock
					case 2:
						begun <- time.Now()
						time.Sleep(test.takes)
						return int64(1), test.err
					default:
						begun <- time.Now()
						time.Sleep(10 * s)
					}
					return int64(1), nil
				}})
				lock, err := locker.Obtain(t.Context(), key, test.ttl, every(test.interval))
				require.NoError(t, err)

				first := <-begun
				for range test.next {
					<-begun
				}
				earliest = min(earliest, time.Since(first))
				assert.NoError(t, lock.Release(t.Context()), name)
				time.Sleep(time.Minute)
			})
		}
		assert.GreaterOrEqual(t, earliest, test.from, name)
		assert.LessOrEqual(t, earliest, test.to, name)
	}
}

// Refreshes that are not answered are repeated, so they pass silent connections. With pipelines, a
// short interval passes them sooner.
func TestTickWatchdog_shortIntervalPassesSilentConnections(t *testing.T) {
	t.Parallel()
	const ttl, interval = 3 * time.Second, 50 * time.Millisecond
	for name, test := range map[string]struct {
		pipelines bool
		silent    int32
		within    time.Duration
	}{
		"without pipelines": {silent: 9, within: ttl * 9 / 10},
		"with pipelines":    {pipelines: true, silent: 7, within: 5 * interval},
	} {
		synctest.Test(t, func(t *testing.T) {
			rdb := redistest.Simulated(t)
			var client redislock.RedisClient = rdb
			if !test.pipelines {
				client = struct{ redis.Scripter }{rdb}
			}
			lock, err := redislock.Obtain(t.Context(), client, key, ttl, nil)
			require.NoError(t, err)
			before := lock.ValidUntil()

			rdb.AddHook(loseFirst(test.silent))
			go redislock.NewTickWatchdog(interval).Start(t.Context(), lock, ttl)
			time.Sleep(test.within)
			assert.Greater(t, lock.ValidUntil(), before, name)
			assert.NoError(t, lock.Release(t.Context()), name)
		})
	}
}
