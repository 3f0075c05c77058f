// The collector and the observer, as a registry of Prometheus sees them.

package rlprome_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	dto "github.com/prometheus/client_model/go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/rlprome"
)

const (
	key = "lock"
	ttl = time.Minute
)

// gather returns the values of a counter by its label op.
func gather(t *testing.T, registry *prometheus.Registry, name string) map[string]float64 {
	t.Helper()
	values := make(map[string]float64)
	for _, metric := range family(t, registry, name).GetMetric() {
		require.Len(t, metric.GetLabel(), 1)
		require.Equal(t, "op", metric.GetLabel()[0].GetName())
		values[metric.GetLabel()[0].GetValue()] = metric.GetCounter().GetValue()
	}
	return values
}

// family returns the metric with the given name.
func family(t *testing.T, registry *prometheus.Registry, name string) *dto.MetricFamily {
	t.Helper()
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		if family.GetName() == name {
			return family
		}
	}
	require.FailNow(t, "no metric", name)
	return nil
}

// registered returns a registry with these collectors.
func registered(t *testing.T, collectors ...prometheus.Collector) *prometheus.Registry {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	for _, collector := range collectors {
		require.NoError(t, registry.Register(collector))
	}
	return registry
}

// everyOp makes all counters grow except release_cancel, which would take a server that does not
// answer.
func everyOp(t *testing.T) {
	server := redistest.Embedded(t)
	rdb := redistest.Client(t, server.Addr())
	ctx := t.Context()
	locker := redislock.New(rdb)
	obtain := func(key string, opt *redislock.Options) *redislock.Lock {
		lock, err := locker.Obtain(ctx, key, ttl, opt)
		require.NoError(t, err)
		return lock
	}
	ended, cancel := context.WithCancel(ctx)
	cancel()
	dead := redis.NewClient(&redis.Options{Addr: server.Addr()})
	require.NoError(t, dead.Close())

	held := obtain(key, nil)
	_, err := locker.Obtain(ctx, key, ttl, nil)
	require.ErrorIs(t, err, redislock.ErrNotObtained)
	_, err = redislock.Obtain(ctx, dead, key, ttl, nil)
	require.ErrorIs(t, err, redis.ErrClosed)
	_, err = locker.Obtain(ended, key, ttl, nil)
	require.ErrorIs(t, err, context.Canceled)
	_, err = locker.Obtain(ctx, key, ttl, &redislock.Options{
		RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(time.Millisecond), 3),
	})
	require.ErrorIs(t, err, redislock.ErrNotObtained)

	server.SetError("OOM no memory is left")
	_, err = locker.Obtain(ctx, key, ttl, &redislock.Options{
		RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(time.Millisecond), 2),
		MaxWait:       time.Minute,
	})
	require.ErrorContains(t, err, "OOM")
	server.SetError("")

	require.NoError(t, held.Refresh(ctx, ttl, nil))
	require.Error(t, held.Refresh(ctx, 0, nil))
	require.ErrorIs(t, held.Refresh(ended, ttl, nil), context.Canceled)
	require.NoError(t, held.Release(ctx))
	require.ErrorIs(t, held.Refresh(ctx, ttl, nil), redislock.ErrNotObtained)
	require.ErrorIs(t, held.Release(ctx), redislock.ErrLockNotHeld)
	require.Error(t, new(redislock.Lock).Release(ctx))

	before := redislock.GetStats()
	obtain(key, &redislock.Options{Watchdog: redislock.NewTickWatchdog(20 * time.Millisecond)})
	await(t, func() bool { return redislock.GetStats().WatchdogTick > before.WatchdogTick })
	require.NoError(t, rdb.Del(ctx, key).Err())
	await(t, func() bool { // the counters grow in the background, one after the other
		now := redislock.GetStats()
		return now.Lost > before.Lost &&
			now.WatchdogDone > before.WatchdogDone &&
			now.Refresh.Failed > before.Refresh.Failed
	})
}

// await waits until a condition is true.
func await(t *testing.T, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, 10*time.Second, time.Millisecond)
}

// wordStart finds where a word begins within the name of a field.
var wordStart = regexp.MustCompile(`([a-z])\.?([A-Z])`)

// The collector exports every field of Stats, by its name in snake case.
func TestCollector(t *testing.T) {
	registry := registered(t, rlprome.NewDefaultCollector())
	before := gather(t, registry, "redislock_count")
	everyOp(t)
	after := gather(t, registry, "redislock_count")

	counters := redistest.Counters(redislock.GetStats())
	assert.Len(t, after, len(counters))
	for field, value := range counters {
		op := strings.ToLower(wordStart.ReplaceAllString(field, "${1}_$2"))
		require.Contains(t, after, op, "Collect does not export Stats.%s", field)
		assert.EqualValues(t, value, after[op], op)
		if op != "release_cancel" {
			assert.Greater(t, after[op], before[op], "Stats.%s has not grown in everyOp", field)
		}
	}
	assert.EqualValues(t, 5, after["backoff"]-before["backoff"])
	assert.EqualValues(t, 2, after["outage"]-before["outage"])
	assert.EqualValues(t, 2, after["obtain_success"]-before["obtain_success"])
	assert.EqualValues(t, 2, after["obtain_failed"]-before["obtain_failed"])
}

func TestCollector_name(t *testing.T) {
	registry := registered(t, rlprome.NewCollector("locks_total"))
	assert.Contains(t, gather(t, registry, "locks_total"), "obtain_success")

	err := prometheus.NewRegistry().Register(rlprome.NewCollector(""))
	require.Error(t, err)
	assert.ErrorContains(t, err, `""`)
}

// The linter has no complaints, with one exception. The name of a counter should end in _total, and
// not in _count. But redislock_count is the name that users of the fork know.
func TestLint(t *testing.T) {
	observer := rlprome.NewObserver(nil)
	registry := registered(t, rlprome.NewCollector("redislock_operations_total"), observer)
	work(t, observer)
	problems, err := testutil.GatherAndLint(registry)
	require.NoError(t, err)
	assert.Empty(t, problems)

	problems, err = testutil.GatherAndLint(registered(t, rlprome.NewDefaultCollector()))
	require.NoError(t, err)
	require.Len(t, problems, 2)
	for _, problem := range problems {
		assert.Equal(t, "redislock_count", problem.Metric)
		assert.Contains(t, problem.Text, "suffix")
	}
}

// work obtains a lock twice. The second call has to wait, and its lock is lost. Another call is
// refused. work returns the longest time that the second call can have waited.
func work(t *testing.T, observer redislock.Observer) (waited time.Duration) {
	t.Helper()
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	locker := redislock.New(rdb).WithObserver(observer)
	ctx := t.Context()
	first, err := locker.Obtain(ctx, key, ttl, nil)
	require.NoError(t, err)
	_, err = locker.Obtain(ctx, key, ttl, nil)
	require.ErrorIs(t, err, redislock.ErrNotObtained)

	start := time.Now()
	obtained := make(chan *redislock.Lock)
	backoff := redislock.GetStats().Backoff
	go func() {
		opt := &redislock.Options{RetryStrategy: redislock.LinearBackoff(10 * time.Millisecond)}
		second, err := locker.Obtain(ctx, key, ttl, opt)
		assert.NoError(t, err)
		obtained <- second
	}()
	await(t, func() bool { return redislock.GetStats().Backoff > backoff })
	require.NoError(t, first.Release(ctx))
	second := <-obtained
	require.NotNil(t, second)
	waited = time.Since(start)

	require.NoError(t, rdb.Del(ctx, key).Err())
	require.Error(t, second.Refresh(ctx, ttl, nil))
	return waited
}

func TestObserver(t *testing.T) {
	observer := rlprome.NewObserver(&rlprome.Options{
		Buckets:     []float64{.001, 1000},
		ConstLabels: prometheus.Labels{"service": "orders"},
	})
	registry := registered(t, observer)
	start := time.Now()
	waited := work(t, observer)
	all := time.Since(start)

	wait := histograms(t, registry, "redislock_wait_seconds")
	require.Len(t, wait, 2)
	assert.EqualValues(t, 1, wait["failed"].GetSampleCount())
	assert.Zero(t, wait["failed"].GetSampleSum())
	assert.EqualValues(t, 2, wait["success"].GetSampleCount())
	assert.Greater(t, wait["success"].GetSampleSum(), .009)
	assert.LessOrEqual(t, wait["success"].GetSampleSum(), waited.Seconds())
	require.Len(t, wait["success"].GetBucket(), 2)
	assert.EqualValues(t, 1, wait["success"].GetBucket()[0].GetCumulativeCount())
	assert.EqualValues(t, 2, wait["success"].GetBucket()[1].GetCumulativeCount())

	hold := histograms(t, registry, "redislock_hold_seconds")
	require.Len(t, hold, 2)
	for _, result := range []string{"success", "lost"} {
		assert.EqualValues(t, 1, hold[result].GetSampleCount(), result)
		assert.Positive(t, hold[result].GetSampleSum(), result)
		assert.LessOrEqual(t, hold[result].GetSampleSum(), all.Seconds(), result)
	}
	for _, metric := range family(t, registry, "redislock_hold_seconds").GetMetric() {
		assert.Contains(t, fmt.Sprint(metric.GetLabel()), "orders")
		assert.Contains(t, fmt.Sprint(metric.GetLabel()), "exclusive")
	}
}

func TestObserver_badOptions(t *testing.T) {
	unsorted := rlprome.NewObserver(&rlprome.Options{Buckets: []float64{2, 1, 2}})
	registry := registered(t, unsorted)
	work(t, unsorted)
	assert.Len(t, histograms(t, registry, "redislock_hold_seconds")["success"].GetBucket(), 2)

	clashing := rlprome.NewObserver(&rlprome.Options{ConstLabels: prometheus.Labels{"result": "good"}})
	work(t, clashing)
	assert.ErrorContains(t, prometheus.NewRegistry().Register(clashing), "result")

	bucket := rlprome.NewObserver(&rlprome.Options{ConstLabels: prometheus.Labels{"le": "small"}})
	work(t, bucket)
	assert.ErrorContains(t, prometheus.NewRegistry().Register(bucket), `le="small"`)
}

// histograms returns the histograms of a metric by their label result.
func histograms(t *testing.T, registry *prometheus.Registry, name string) map[string]*dto.Histogram {
	t.Helper()
	found := make(map[string]*dto.Histogram)
	for _, metric := range family(t, registry, name).GetMetric() {
		for _, label := range metric.GetLabel() {
			if label.GetName() == "result" {
				found[label.GetValue()] = metric.GetHistogram()
			}
		}
	}
	return found
}

// The gauge has the number of callers that wait at the moment.
func TestObserver_waiting(t *testing.T) {
	observer := rlprome.NewObserver(nil)
	registry := registered(t, observer)
	locker := redislock.New(redistest.Client(t, redistest.Embedded(t).Addr())).WithObserver(observer)
	waiting := func(n float64) func() bool {
		return func() bool {
			metrics := family(t, registry, "redislock_waiting").GetMetric()
			return len(metrics) == 1 && metrics[0].GetGauge().GetValue() == n
		}
	}

	_, err := locker.Obtain(t.Context(), key, ttl, nil)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	for range 7 {
		go func() { _, _ = locker.Obtain(ctx, key, ttl, &redislock.Options{RetryStrategy: redislock.FairQueue()}) }()
	}
	await(t, waiting(7))
	cancel()
	await(t, waiting(0))
}
