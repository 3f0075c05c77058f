// How much it takes to keep many locks alive.

package api_test

import (
	"flag"
	"fmt"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

var (
	scaleLocks = flag.Int("scale.locks", 5000, "number of locks that TestScale watches")
	scaleTime  = flag.Duration("scale.time", 7*time.Second, "how long TestScale watches them")
	scaleTTL   = flag.Duration("scale.ttl", 6*time.Second, "TTL of the locks, which are refreshed three times as often")
	scaleAuto  = flag.Bool("scale.auto", false, "whether TestScale uses an AutoPipeliner")
)

// TestScale watches many locks on a real server. None of them is lost, and they take few goroutines
// and little memory:
//
//	go test -run TestScale -v ./test/api -scale.locks 100000 -scale.ttl 15s -scale.time 60s
func TestScale(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	redistest.NoLeaks(t)
	client := redistest.Start(t).Client()
	var rdb redislock.RedisClient = client
	if *scaleAuto {
		rdb = redistest.AutoPipeliner(t, client, "AutoPipeline")
	}
	locker := redislock.New(rdb)
	n := *scaleLocks
	locks := make([]*redislock.Lock, 2*n)
	forEach := func(first, last int, do func(i int)) {
		var working sync.WaitGroup
		const workers = 16
		for worker := range workers {
			working.Go(func() {
				for i := first + worker; i < last; i += workers {
					do(i)
				}
			})
		}
		working.Wait()
	}
	obtain := func(first, last int, opt *redislock.Options) {
		forEach(first, last, func(i int) {
			var err error
			locks[i], err = locker.Obtain(t.Context(), fmt.Sprint(i), *scaleTTL, opt)
			assert.NoError(t, err)
		})
	}

	empty := memory()
	obtain(0, n, nil)
	perLock := (memory() - empty) / n
	goroutines := runtime.NumGoroutine()

	var most, perWatchedLock int
	var load float64
	got := statsDuring(func() {
		before := memory()
		obtain(n, 2*n, &redislock.Options{Watchdog: redislock.NewTickWatchdog(0)})
		start := time.Now()
		computed := cpuTime()
		for time.Since(start) < *scaleTime {
			time.Sleep(10 * time.Millisecond)
			most = max(most, runtime.NumGoroutine()-goroutines)
		}
		load = float64(cpuTime()-computed) / float64(time.Since(start))
		perWatchedLock = (memory() - before) / n
		forEach(n, 2*n, func(i int) { assert.NoError(t, locks[i].Release(t.Context())) })
	})

	t.Logf("%d locks, TTL %v, for %v: %d lost, %d refreshes, %d goroutines more, "+
		"%d B each (unwatched: %d B), %.2f cores",
		n, *scaleTTL, *scaleTime, got.Lost, got.Refresh.Success, most, perWatchedLock, perLock, load)
	assert.Zero(t, got.Lost)
	assert.GreaterOrEqual(t, got.Refresh.Success, int64(n)*int64(*scaleTime / *scaleTTL)*3)
	assert.EqualValues(t, n, got.WatchdogDone)
	assert.LessOrEqual(t, most, 16)
	assert.LessOrEqual(t, perWatchedLock-perLock, 1024)
	require.NotNil(t, locks[0]) // keeps the others in memory
}

// memory returns the bytes that the heap and the stacks take after a collection.
func memory() int {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc + stats.StackInuse)
}

// cpuTime returns for how long this process has computed, without the server.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
