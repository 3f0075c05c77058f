// Tests of progressWatchdog, the type of ExampleWatchdog.

package redislock_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/redislocktest"
)

const (
	jobTTL      = 30 * time.Second
	jobPatience = 25 * time.Second
)

// stallingFor returns a watchdog whose jobs all make progress, except for that with the key
// "stalls". That one begins after the time stall.
func stallingFor(stall time.Duration) progressWatchdog {
	start := time.Now()
	return progressWatchdog{
		ticks:    redislock.NewTickWatchdog(0),
		patience: jobPatience,
		lastProgress: func(key string) time.Time {
			if key == "stalls" && time.Since(start) < stall {
				return time.Time{}
			}
			return time.Now()
		},
	}
}

func obtainWatched(t *testing.T, client redislock.RedisClient, key string, w redislock.Watchdog) *redislock.Lock {
	t.Helper()
	lock, err := redislock.Obtain(t.Context(), client, key, jobTTL, &redislock.Options{Watchdog: w})
	require.NoError(t, err)
	return lock
}

// beingRefreshed returns the number of locks that watchdogs refresh.
func beingRefreshed() int64 {
	synctest.Wait()
	stats := redislock.GetStats()
	return stats.Watchdog - stats.WatchdogDone
}

// A release ends the refreshing of its own lock, and of no other.
func TestProgressWatchdog_severalLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := redislocktest.NewServer(t).Client()
		watchdog := stallingFor(0)
		before := beingRefreshed()
		var locks []*redislock.Lock
		for i := range 5 {
			locks = append(locks, obtainWatched(t, client, fmt.Sprint(i), watchdog))
		}

		for i, lock := range locks {
			assert.EqualValues(t, len(locks)-i, beingRefreshed()-before)
			time.Sleep(2 * jobTTL)
			assert.NoError(t, lock.Release(t.Context()))
		}
		assert.Equal(t, before, beingRefreshed())
	})
}

// A job that stalls for good loses its lock to the next caller. Another job keeps its own.
func TestProgressWatchdog_stallsForGood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := redislocktest.NewServer(t).Client()
		watchdog := stallingFor(time.Hour)
		stalls := obtainWatched(t, client, "stalls", watchdog)
		works := obtainWatched(t, client, "works", watchdog)

		time.Sleep(jobPatience + jobTTL)
		assert.ErrorIs(t, stalls.Err(), redislock.ErrLockNotHeld)
		_, err := redislock.Obtain(t.Context(), client, "stalls", jobTTL, nil)
		assert.NoError(t, err)
		assert.NoError(t, works.Release(t.Context()))
	})
}

// A job that goes on shortly before its lock expires keeps it.
func TestProgressWatchdog_goesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stall = 47 * time.Second // the last refresh is after 18 to 20 seconds
		lock := obtainWatched(t, redislocktest.NewServer(t).Client(), "stalls", stallingFor(stall))

		time.Sleep(stall)
		assert.Less(t, time.Until(lock.ValidUntil()), 3*time.Second)
		time.Sleep(3 * jobTTL)
		assert.NoError(t, lock.Release(t.Context()))
	})
}

// A lateWatchdog starts a second after Obtain.
type lateWatchdog struct{ progressWatchdog }

func (w lateWatchdog) Start(ctx context.Context, lock *redislock.Lock, ttl time.Duration) {
	time.Sleep(time.Second)
	w.progressWatchdog.Start(ctx, lock, ttl)
}

// After a release that precedes Start, Start returns at once, and the next lock is kept.
func TestProgressWatchdog_releaseBeforeStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := redislocktest.NewServer(t).Client()
		watchdog := lateWatchdog{stallingFor(0)}
		before := beingRefreshed()

		require.NoError(t, obtainWatched(t, client, "job", watchdog).Release(t.Context()))
		time.Sleep(time.Second)
		assert.Equal(t, before, beingRefreshed())

		next := obtainWatched(t, client, "job", watchdog)
		time.Sleep(2 * jobTTL)
		assert.NoError(t, next.Release(t.Context()))
	})
}

// A lock survives an outage of half its TTL, which is counted, and ends in a longer one.
func TestProgressWatchdog_outage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		lock := obtainWatched(t, server.Client(), "job", stallingFor(0))
		before := redislock.GetStats()

		server.Down()
		time.AfterFunc(jobTTL/2, server.Up)
		time.Sleep(2 * jobTTL)
		assert.NoError(t, lock.Err())
		assert.Greater(t, redislock.GetStats().Outage, before.Outage)

		server.Down()
		time.Sleep(jobTTL)
		assert.ErrorIs(t, lock.Err(), redislock.ErrLockNotHeld)
	})
}

// A refresh that hangs does not delay the release.
func TestProgressWatchdog_redisHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var distance redistest.Distance
		client := redistest.Another(t, redislocktest.NewServer(t).Client(), distance.Away)
		lock := obtainWatched(t, client, "job", stallingFor(0))
		distance.Hang(jobTTL)
		time.Sleep(jobTTL / 3)

		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		assert.Error(t, lock.Release(ctx))
		assert.LessOrEqual(t, time.Since(start), 1500*time.Millisecond)
	})
}

// If the program stops the TickWatchdog while the job works, the refreshing does not begin again.
func TestProgressWatchdog_ticksAreStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		watchdog := stallingFor(0)
		lock := obtainWatched(t, redislocktest.NewServer(t).Client(), "job", watchdog)
		synctest.Wait()

		watchdog.ticks.Stop()
		time.Sleep(jobTTL)
		assert.ErrorIs(t, lock.Err(), redislock.ErrLockNotHeld)
	})
}
