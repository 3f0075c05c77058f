// Whose fault a call was, according to the counters: for each call, each way to give up, and each
// state of Redis.

package api_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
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

// A setting is the kind of servers, of Redis client and of context that a call has.
type setting struct {
	nodes           int
	cancels         bool // the caller cancels its context, as net/http does, and has no deadline
	honorsDeadlines bool
}

var settings = []setting{
	{nodes: 1},
	{nodes: 1, cancels: true},
	{nodes: 1, honorsDeadlines: true},
	{nodes: 1, cancels: true, honorsDeadlines: true},
	{nodes: 3}, // a quorum honors deadlines with any client
	{nodes: 3, cancels: true},
}

// A scene is a service that holds the lock, and whose Redis can be made to fail.
type scene struct {
	setting
	t           *testing.T
	locker      *redislock.Client
	held        *redislock.Lock
	watchdog    *redislock.TickWatchdog // of held
	tally       countingObserver
	hangs, down atomic.Bool
}

// inEachSetting runs a test in simulated time.
func inEachSetting(t *testing.T, name string, test func(t *testing.T, s *scene)) {
	for _, setting := range settings {
		t.Run(fmt.Sprintf("%s %+v", name, setting), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t, setting)
				test(t, s)

				s.watchdog.Stop()
				s.hangs.Store(false)
				s.down.Store(false)
				time.Sleep(ttl) // for releases in the background
			})
		})
	}
}

func newScene(t *testing.T, setting setting) *scene {
	s := &scene{setting: setting, t: t, watchdog: redislock.NewTickWatchdog(0)}
	var nodes []redislock.RedisClient
	for range s.nodes {
		node := redistest.Another(t, redistest.Simulated(t), func(o *redis.Options) {
			dial := o.Dialer
			o.ContextTimeoutEnabled = s.honorsDeadlines

			// A subscription would wait for its retry with a mutex, and stop simulated time.
			// Retries without a wait are no way out, because timers of no length crash Go's race
			// detector in a bubble.
			o.MaxRetries = -1

			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := dial(ctx, network, addr)
				return deafConn{conn, &s.hangs}, err
			}
		})
		node.AddHook(redistest.FailWhile(&s.down, io.EOF))
		nodes = append(nodes, node)
	}
	s.locker = redislock.NewQuorum(nodes...).WithObserver(&s.tally)

	var err error
	s.held, err = s.locker.Obtain(t.Context(), key, time.Hour, &redislock.Options{Watchdog: s.watchdog})
	require.NoError(t, err)
	synctest.Wait()
	return s
}

// givesUpAfter returns the context of a caller.
func (s *scene) givesUpAfter(d time.Duration) context.Context {
	if !s.cancels {
		ctx, cancel := context.WithTimeout(s.t.Context(), d)
		s.t.Cleanup(cancel)
		return ctx
	}

	ctx, cancel := context.WithCancel(s.t.Context())
	if d == 0 {
		cancel()
	} else {
		time.AfterFunc(d, cancel)
	}
	return ctx
}

// A countedCall is a call of the library, with the name of its operation.
type countedCall struct {
	operation string
	run       func(ctx context.Context, s *scene) error
}

// count makes a call, and returns how it was counted. It asserts that observers get the same
// result.
func (s *scene) count(ctx context.Context, call countedCall) (counted redislock.Status, err error) {
	s.tally.ends = nil
	grown := statsDuring(func() { err = call.run(ctx, s) })

	if call.operation == "refresh" { // which observers do not see
		return grown.Refresh, err
	}
	counted = map[string]redislock.Status{"obtain": grown.Obtain, "release": grown.Release}[call.operation]
	assert.EqualValues(s.t, counted.Error, s.tally.ends[call.operation+" error"])
	assert.EqualValues(s.t, counted.Cancel, s.tally.ends[call.operation+" cancel"])
	return counted, err
}

func obtaining(opt redislock.Options) countedCall {
	return countedCall{"obtain", func(ctx context.Context, s *scene) error {
		_, err := s.locker.Obtain(ctx, key, ttl, &opt)
		return err
	}}
}

var (
	// waitingCalls wait for the lock, which the scene holds.
	waitingCalls = map[string]countedCall{
		"backoff": obtaining(redislock.Options{RetryStrategy: redislock.LinearBackoff(time.Second)}),
		"MaxWait": obtaining(redislock.Options{RetryStrategy: redislock.LinearBackoff(time.Second), MaxWait: ttl}),
		"queue":   obtaining(redislock.Options{RetryStrategy: redislock.FairQueue()}),
	}

	allCalls = map[string]countedCall{
		"backoff": waitingCalls["backoff"],
		"MaxWait": waitingCalls["MaxWait"],
		"queue":   waitingCalls["queue"],
		"once":    obtaining(redislock.Options{}),
		"skip":    obtaining(redislock.Options{RetryStrategy: redislock.SkipIfTaken()}),
		"Do": {"obtain", func(ctx context.Context, s *scene) error {
			return s.locker.Do(ctx, "another", ttl, nil, func(context.Context) error { return nil })
		}},
		"Refresh": {"refresh", func(ctx context.Context, s *scene) error {
			return s.held.Refresh(ctx, time.Hour, nil)
		}},
		"Release": {"release", func(ctx context.Context, s *scene) error { return s.held.Release(ctx) }},
		"ReleaseByToken": {"release", func(ctx context.Context, s *scene) error {
			return s.locker.ReleaseByToken(ctx, key, s.held.Token())
		}},
		"TickWatchdog.Release": {"release", func(ctx context.Context, s *scene) error {
			return s.watchdog.Release(ctx)
		}},
	}
)

// A call whose context had ended before is canceled, even by a deadline, and even if Redis hangs.
func TestFault_contextHadEnded(t *testing.T) {
	for name, call := range allCalls {
		inEachSetting(t, name, func(t *testing.T, s *scene) {
			s.hangs.Store(true)
			ctx := s.givesUpAfter(0)
			counted, err := s.count(ctx, call)
			assert.Equal(t, redislock.Status{Cancel: 1}, counted)
			assert.ErrorIs(t, err, ctx.Err())
			if call.operation != "release" {
				assert.Equal(t, ctx.Err(), err, "programs compare it with ==")
			}
		})
	}
}

// A call that Redis has left without a reply for a second is an error, however the caller gives up.
func TestFault_redisHangs(t *testing.T) {
	for name, call := range allCalls {
		inEachSetting(t, name, func(t *testing.T, s *scene) {
			s.hangs.Store(true)
			counted, err := s.count(s.givesUpAfter(time.Second), call)
			assert.Equal(t, redislock.Status{Error: 1}, counted)
			assert.NotErrorIs(t, err, redislock.ErrNotObtained)
		})
	}
}

// Redis begins to fail when a caller has found the lock taken. The caller must not skip its job.
func TestFault_redisFailsDuringTheWait(t *testing.T) {
	for name, call := range waitingCalls {
		for _, how := range []string{"hangs", "is down"} {
			inEachSetting(t, name+" "+how, func(t *testing.T, s *scene) {
				// By then, a waiter has sent its first heartbeat. That one opens a connection for
				// pipelines, so it would take two ReadTimeouts to fail.
				time.AfterFunc(100*time.Millisecond, func() {
					s.hangs.Store(how == "hangs")
					s.down.Store(how == "is down")
				})
				counted, err := s.count(s.givesUpAfter(8*time.Second), call)
				assert.Equal(t, redislock.Status{Error: 1}, counted)
				assert.NotErrorIs(t, err, redislock.ErrNotObtained)
			})
		}
	}
}

// A caller that gives up on a holder is no failure of Redis, even if its last try has no time left
// for a reply.
func TestFault_lockIsTaken(t *testing.T) {
	for name, call := range waitingCalls {
		inEachSetting(t, name, func(t *testing.T, s *scene) {
			// Redis hangs for the last try, unless go-redis would then go on reading.
			endsOnTime := s.nodes > 1 || s.honorsDeadlines && !s.cancels
			time.AfterFunc(900*time.Millisecond, func() { s.hangs.Store(endsOnTime) })

			counted, err := s.count(s.givesUpAfter(1300*time.Millisecond), call)
			assert.Equal(t, redislock.Status{Cancel: 1}, counted)
			assert.ErrorIs(t, err, redislock.ErrNotObtained)
		})
	}
}

// During an outage, a call that is canceled within a second counts as canceled. If a deadline ends
// it instead, it is an error.
func TestFault_callerGivesUpSoon(t *testing.T) {
	inEachSetting(t, "Obtain", func(t *testing.T, s *scene) {
		s.down.Store(true)
		counted, _ := s.count(s.givesUpAfter(999*time.Millisecond), waitingCalls["MaxWait"])
		if s.cancels {
			assert.Equal(t, redislock.Status{Cancel: 1}, counted)
		} else {
			assert.Equal(t, redislock.Status{Error: 1}, counted)
		}
	})
}

// The context of Do has not ended before the call, so a release that Redis leaves without a reply
// is an error.
func TestFault_releaseOfDo(t *testing.T) {
	do := countedCall{"release", func(ctx context.Context, s *scene) error {
		return s.locker.Do(ctx, "another", ttl, nil, func(ctx context.Context) error {
			<-ctx.Done()
			s.hangs.Store(true)
			return nil
		})
	}}
	inEachSetting(t, "Do", func(t *testing.T, s *scene) {
		counted, _ := s.count(s.givesUpAfter(time.Second), do)
		assert.Equal(t, redislock.Status{Error: 1}, counted)
	})
}

// TickWatchdog.Release has no time for all of its locks. Those that it leaves to the background are
// errors only if Redis has failed.
func TestFault_locksThatAreLeftToTheBackground(t *testing.T) {
	for name, test := range map[string]struct {
		timeout time.Duration
		failure error
		want    redislock.Status
	}{
		"deadline had passed": {want: redislock.Status{Success: 1000, Cancel: 1}},
		"deadline passes":     {timeout: time.Second, want: redislock.Status{Success: 1000, Cancel: 1}},
		"hangs": {
			timeout: ttl, failure: os.ErrDeadlineExceeded, want: redislock.Status{Error: 1001},
		},
		"hangs, deadline had passed": {failure: os.ErrDeadlineExceeded, want: redislock.Status{Cancel: 1001}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				locker := redislock.New(scripter{answer: func(_ context.Context, script string) (any, error) {
					if script != "release" || time.Since(start) > 10*time.Second {
						return int64(1), nil
					}
					time.Sleep(2 * time.Second)
					return int64(1), test.failure
				}})
				watchdog := redislock.NewTickWatchdog(0)
				for i := range 1001 { // a thousand are released at a time
					_, err := locker.Obtain(t.Context(), fmt.Sprint(i), ttl, &redislock.Options{Watchdog: watchdog})
					require.NoError(t, err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), test.timeout)
				defer cancel()

				got := statsDuring(func() { assert.Error(t, watchdog.Release(ctx)) })
				assert.Equal(t, test.want, got.Release)
				time.Sleep(time.Hour) // for releases in the background
			})
		})
	}
}

// After the first failure, TickWatchdog.Release cancels its other releases itself, and the context
// of a lock ends with that lock. The caller has canceled neither.
func TestFault_watchdogCancelsItsOwnReleases(t *testing.T) {
	for _, ofLostLock := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			rdb := redistest.Simulated(t)
			var down atomic.Bool
			rdb.AddHook(redistest.FailWhile(&down, io.EOF))
			ctx := t.Context()
			if ofLostLock {
				ctx = obtain(t, rdb, nil).Context(ctx)
				time.Sleep(ttl)
			}
			watchdog := redislock.NewTickWatchdog(0)
			for i := range 10 {
				_, err := redislock.Obtain(t.Context(), rdb, fmt.Sprint(i), ttl, &redislock.Options{Watchdog: watchdog})
				require.NoError(t, err)
			}

			down.Store(true)
			defer down.Store(false)
			got := statsDuring(func() { assert.Error(t, watchdog.Release(ctx)) })
			assert.Equal(t, redislock.Status{Error: 10}, got.Release)
		})
	}
}

// If Redis refuses a try and leaves the last one without a reply, the error names the refusal.
func TestFault_refusalBeforeTheSilence(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var tried atomic.Bool
		rdb := scripter{answer: func(ctx context.Context, _ string) (any, error) {
			if !tried.Swap(true) {
				return nil, redistest.Refusal("OOM command not allowed")
			}
			<-ctx.Done()
			return nil, ctx.Err()
		}}
		_, err := redislock.Obtain(t.Context(), rdb, key, ttl, &redislock.Options{Token: "me", MaxWait: ttl})
		assert.ErrorContains(t, err, "OOM")
	})
}

// A deadline has passed as soon as the clock says so, even if its context has not ended yet.
func TestFault_overdueContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rdb := scripter{answer: func(context.Context, string) (any, error) { return nil, os.ErrDeadlineExceeded }}
		got := statsDuring(func() {
			_, err := redislock.Obtain(overdueContext{t.Context()}, rdb, key, ttl, &redislock.Options{Token: "me"})
			assert.ErrorIs(t, err, context.DeadlineExceeded)
		})
		assert.Equal(t, redislock.Status{Cancel: 1}, got.Obtain)
	})
}
