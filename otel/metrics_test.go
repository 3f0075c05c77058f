package redislockotel_test

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/metric/noop"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	redislockotel "github.com/bsm/redislock/otel"
)

const (
	key = "lock"
	ttl = time.Minute
)

// newReader returns a reader, and the provider whose metrics it reads.
func newReader() (sdkmetric.Reader, metric.MeterProvider) {
	reader := sdkmetric.NewManualReader()
	return reader, sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader))
}

// collect reads all metrics, and returns them by name.
func collect(t *testing.T, reader sdkmetric.Reader) map[string]metricdata.Metrics {
	t.Helper()
	var data metricdata.ResourceMetrics
	require.NoError(t, reader.Collect(t.Context(), &data))
	metrics := make(map[string]metricdata.Metrics)
	for _, scope := range data.ScopeMetrics {
		assert.Equal(t, "github.com/bsm/redislock/otel", scope.Scope.Name)
		for _, metric := range scope.Metrics {
			metrics[metric.Name] = metric
		}
	}
	return metrics
}

// readCounters returns the values of all counters by name. If a counter has attributes, the name is
// followed by the operation and the result.
func readCounters(t *testing.T, reader sdkmetric.Reader) map[string]int64 {
	t.Helper()
	values := make(map[string]int64)
	for name, metric := range collect(t, reader) {
		sum, ok := metric.Data.(metricdata.Sum[int64])
		require.True(t, ok, "%s is %T", name, metric.Data)
		assert.True(t, sum.IsMonotonic, name)
		for _, point := range sum.DataPoints {
			name := name
			if point.Attributes.Len() > 0 {
				operation, _ := point.Attributes.Value("redislock.operation")
				result, _ := point.Attributes.Value("redislock.result")
				name += " " + operation.AsString() + " " + result.AsString()
				assert.Equal(t, 2, point.Attributes.Len(), name)
			}
			values[name] = point.Value
		}
	}
	return values
}

// times calls f n times.
func times(n int, f func()) {
	for range n {
		f()
	}
}

// moveCounters lets each counter grow by a different number, and returns these numbers. The
// counters do not change any more when it returns.
func moveCounters(t *testing.T) map[string]int64 {
	server := redistest.Start(t)
	doomed := server.Client()
	hasty := server.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = true })
	lock := mustObtain(t, hasty, nil)
	unreleasable := mustObtain(t, doomed, nil)
	require.NoError(t, doomed.Close())
	ended, cancel := context.WithCancel(t.Context())
	cancel()

	failObtains(t, ended, server.Client(), lock.Key(), doomed)
	moveOutage(t)
	moveRefreshes(t, ended, lock)
	failReleases(t, ended, server, lock, unreleasable)
	ticks := moveWatchdogs(t, server.Client())

	return map[string]int64{
		"redislock.operations obtain success":  22,
		"redislock.operations obtain failed":   2,
		"redislock.operations obtain error":    3,
		"redislock.operations obtain cancel":   4,
		"redislock.operations refresh success": 6 + ticks,
		"redislock.operations refresh failed":  14,
		"redislock.operations refresh error":   7,
		"redislock.operations refresh cancel":  8,
		"redislock.operations release success": 19,
		"redislock.operations release failed":  11,
		"redislock.operations release error":   12,
		"redislock.operations release cancel":  9,
		"redislock.backoffs":                   26,
		"redislock.outage.tries":               5,
		"redislock.watchdog.starts":            17,
		"redislock.watchdog.stops":             16,
		"redislock.watchdog.ticks":             ticks,
		"redislock.locks.lost":                 1,
	}
}

// mustObtain obtains a lock with a new key.
func mustObtain(t *testing.T, rdb *redis.Client, watchdog redislock.Watchdog) *redislock.Lock {
	t.Helper()
	lock, err := redislock.Obtain(t.Context(), rdb, rand.Text(), ttl, &redislock.Options{Watchdog: watchdog})
	require.NoError(t, err)
	return lock
}

// failObtains lets calls of Obtain fail in all ways. ended is a canceled context, held the key of a
// lock that is held, and closed a closed client.
func failObtains(t *testing.T, ended context.Context, rdb *redis.Client, held string, closed *redis.Client) {
	fail := func(ctx context.Context, rdb *redis.Client, key string, opt *redislock.Options, because error) {
		_, err := redislock.Obtain(ctx, rdb, key, ttl, opt)
		require.ErrorIs(t, err, because)
	}

	fail(t.Context(), rdb, held, nil, redislock.ErrNotObtained)
	fail(t.Context(), rdb, held, &redislock.Options{
		RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(time.Millisecond), 21),
	}, redislock.ErrNotObtained)
	times(2, func() { fail(t.Context(), closed, key, nil, redis.ErrClosed) })
	times(4, func() { fail(ended, rdb, key, nil, context.Canceled) })
}

// moveOutage lets a call that waits fail six times.
func moveOutage(t *testing.T) {
	full := redistest.Embedded(t)
	rdb := redistest.Client(t, full.Addr())
	require.NoError(t, rdb.Ping(t.Context()).Err())
	full.SetError("OOM no memory is left")

	_, err := redislock.Obtain(t.Context(), rdb, key, ttl, &redislock.Options{
		RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(time.Millisecond), 5),
		MaxWait:       time.Minute,
	})
	require.ErrorContains(t, err, "OOM")
}

func moveRefreshes(t *testing.T, ended context.Context, lock *redislock.Lock) {
	times(6, func() { require.NoError(t, lock.Refresh(t.Context(), ttl, nil)) })
	times(7, func() { require.Error(t, lock.Refresh(t.Context(), 0, nil)) })
	times(8, func() { require.ErrorIs(t, lock.Refresh(ended, ttl, nil), context.Canceled) })
}

// failReleases lets calls of Release fail in all ways. ended is a canceled context, and
// unreleasable a lock of a closed client.
func failReleases(
	t *testing.T, ended context.Context, server *redistest.Server, lock, unreleasable *redislock.Lock,
) {
	// A canceled call still waits for Redis for a second, so these calls run at the same time.
	server.Pause()
	var canceled sync.WaitGroup
	times(9, func() {
		canceled.Go(func() { assert.ErrorIs(t, lock.Release(ended), context.Canceled) })
	})
	canceled.Wait()
	server.Resume()

	rdb := server.Client()
	require.Eventually(t, func() bool {
		held, err := rdb.Exists(t.Context(), lock.Key()).Result()
		return err == nil && held == 0
	}, 10*time.Second, time.Millisecond)
	require.NoError(t, lock.Release(t.Context()), "a call that returned an error has released it")
	times(11, func() { require.ErrorIs(t, lock.Release(t.Context()), redislock.ErrLockNotHeld) })
	times(12, func() { require.ErrorIs(t, unreleasable.Release(t.Context()), redis.ErrClosed) })
	times(13, func() { require.ErrorIs(t, lock.Refresh(t.Context(), ttl, nil), redislock.ErrNotObtained) })
}

// moveWatchdogs lets the counters of watchdogs grow, and returns how often a lock was refreshed.
func moveWatchdogs(t *testing.T, rdb *redis.Client) (ticks int64) {
	slow := redislock.NewTickWatchdog(0) // does not refresh any lock during this test
	t.Cleanup(slow.Stop)
	times(3, func() { require.NoError(t, mustObtain(t, rdb, nil).Release(t.Context())) })
	times(14, func() { require.NoError(t, mustObtain(t, rdb, slow).Release(t.Context())) })
	gone := mustObtain(t, rdb, slow)
	require.NoError(t, rdb.Del(t.Context(), gone.Key()).Err())
	require.ErrorIs(t, gone.Refresh(t.Context(), ttl, nil), redislock.ErrNotObtained)
	mustObtain(t, rdb, slow) // is never released

	before := redislock.GetStats()
	ticked := func() int64 { return redislock.GetStats().WatchdogTick - before.WatchdogTick }
	refreshed := func() int64 { return redislock.GetStats().Refresh.Success - before.Refresh.Success }
	quick := redislock.NewTickWatchdog(time.Millisecond)
	lock := mustObtain(t, rdb, quick)
	require.Eventually(t, func() bool { return ticked() >= 30 }, 10*time.Second, time.Millisecond)
	quick.Stop()
	require.Eventually(t, func() bool { return refreshed() == ticked() }, 10*time.Second, time.Millisecond)
	require.NoError(t, lock.Release(t.Context()))
	return ticked()
}

func TestRegisterMetrics(t *testing.T) {
	redistest.NoLeaks(t)
	reader, provider := newReader()
	registration, err := redislockotel.RegisterMetrics(provider)
	require.NoError(t, err)

	before := readCounters(t, reader)
	want := moveCounters(t)
	after := readCounters(t, reader)
	grown := make(map[string]int64)
	for name, value := range after {
		grown[name] = value - before[name]
	}
	assert.Equal(t, want, grown)

	units := make(map[string]string)
	for name, metric := range collect(t, reader) {
		units[name] = metric.Unit
		assert.NotEmpty(t, metric.Description, name)
	}
	assert.Equal(t, map[string]string{
		"redislock.operations":      "{operation}",
		"redislock.backoffs":        "{backoff}",
		"redislock.watchdog.starts": "{lock}",
		"redislock.watchdog.stops":  "{lock}",
		"redislock.watchdog.ticks":  "{refresh}",
		"redislock.locks.lost":      "{lock}",
		"redislock.outage.tries":    "{try}",
	}, units)

	require.NoError(t, registration.Unregister())
	assert.Empty(t, collect(t, reader))
}

// Every field of Stats is exported, and has the value of its metric.
func TestRegisterMetrics_everyField(t *testing.T) {
	metrics := map[string]string{
		"Backoff":      "redislock.backoffs",
		"Watchdog":     "redislock.watchdog.starts",
		"WatchdogDone": "redislock.watchdog.stops",
		"WatchdogTick": "redislock.watchdog.ticks",
		"Lost":         "redislock.locks.lost",
		"Outage":       "redislock.outage.tries",
	}
	reader, provider := newReader()
	_, err := redislockotel.RegisterMetrics(provider)
	require.NoError(t, err)

	exported := readCounters(t, reader)
	for field, value := range redistest.Counters(redislock.GetStats()) {
		name := metrics[field]
		if operation, result, ok := strings.Cut(strings.ToLower(field), "."); ok {
			name = "redislock.operations " + operation + " " + result
		}
		require.Contains(t, exported, name, "export Stats.%s in RegisterMetrics, and name its metric here", field)
		assert.Equal(t, value, exported[name], field)
	}
}

// A second registration counts everything twice.
func TestRegisterMetrics_twice(t *testing.T) {
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	require.NoError(t, mustObtain(t, rdb, nil).Release(t.Context()))

	reader, provider := newReader()
	_, err := redislockotel.RegisterMetrics(provider)
	require.NoError(t, err)
	once := readCounters(t, reader)
	again, err := redislockotel.RegisterMetrics(provider)
	require.NoError(t, err)
	twice := readCounters(t, reader)
	for name, value := range once {
		assert.Equal(t, 2*value, twice[name], name)
	}
	assert.Positive(t, twice["redislock.operations obtain success"])
	require.NoError(t, again.Unregister())
	assert.Equal(t, once, readCounters(t, reader))
}

var errRefused = errors.New("refused")

// refusing is a provider whose meters cannot create the instrument with the given name.
type refusing struct {
	noop.MeterProvider
	name string
}

func (p refusing) Meter(string, ...metric.MeterOption) metric.Meter {
	return refusingMeter{name: p.name}
}

type refusingMeter struct {
	noop.Meter
	name string
}

func (m refusingMeter) Int64ObservableCounter(
	name string, options ...metric.Int64ObservableCounterOption,
) (metric.Int64ObservableCounter, error) {
	if name == m.name {
		return nil, errRefused
	}
	return m.Meter.Int64ObservableCounter(name, options...)
}

func (m refusingMeter) Float64Histogram(
	name string, options ...metric.Float64HistogramOption,
) (metric.Float64Histogram, error) {
	if name == m.name {
		return nil, errRefused
	}
	return m.Meter.Float64Histogram(name, options...)
}

func (m refusingMeter) Int64UpDownCounter(
	name string, options ...metric.Int64UpDownCounterOption,
) (metric.Int64UpDownCounter, error) {
	if name == m.name {
		return nil, errRefused
	}
	return m.Meter.Int64UpDownCounter(name, options...)
}

func TestRefusedInstruments(t *testing.T) {
	for _, name := range []string{
		"redislock.operations", "redislock.backoffs", "redislock.watchdog.starts",
		"redislock.watchdog.stops", "redislock.watchdog.ticks", "redislock.locks.lost", "redislock.outage.tries",
	} {
		registration, err := redislockotel.RegisterMetrics(refusing{name: name})
		require.ErrorIs(t, err, errRefused, name)
		assert.Nil(t, registration)
	}

	for _, name := range []string{"redislock.wait.duration", "redislock.hold.duration", "redislock.waiting"} {
		observer, err := redislockotel.NewObserver(&redislockotel.Options{MeterProvider: refusing{name: name}})
		require.ErrorIs(t, err, errRefused, name)
		assert.Nil(t, observer)
	}
}
