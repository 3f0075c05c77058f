// Helpers that obtain the lock of a test, and the options for that.

package api_test

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// Most tests use one lock, and obtain it for a minute.
const (
	key = "lock"
	ttl = time.Minute
)

// These are the keys beside the lock.
var (
	queueKey   = redistest.Beside(key, "queue")
	waitersKey = redistest.Beside(key, "waiters")
	holdersKey = redistest.Beside(key, "holders")
)

// shortTTL is for tests in which callers wait for several TTLs of simulated time. On a quorum they
// poll meanwhile, and each script takes the embedded server a millisecond.
const shortTTL = time.Second

// forever is longer than any test, and can still be added to a time.
const forever = time.Duration(math.MaxInt64 / 2)

// patience is how long a test waits for an event, because the machine may be busy.
const patience = 20 * time.Second

var errWork = errors.New("the work has failed")

// obtain obtains the lock, and fails the test if it cannot.
func obtain(t testing.TB, rdb redislock.RedisClient, opt *redislock.Options) *redislock.Lock {
	t.Helper()
	lock, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
	require.NoError(t, err)
	return lock
}

// warmUp obtains and releases the lock. From then on, the server knows the scripts, and the library
// knows the server, so it uses plain commands where it can.
func warmUp(t testing.TB, rdb redislock.RedisClient, opt *redislock.Options) {
	t.Helper()
	require.NoError(t, obtain(t, rdb, opt).Release(t.Context()))
}

// A customWatchdog is a watchdog of the user's own. Its functions may be nil.
type customWatchdog struct {
	start func(ctx context.Context, lock *redislock.Lock, ttl time.Duration)
	stop  func()
}

func (w *customWatchdog) Start(ctx context.Context, lock *redislock.Lock, ttl time.Duration) {
	if w.start != nil {
		w.start(ctx, lock, ttl)
	}
}

func (w *customWatchdog) Stop() {
	if w.stop != nil {
		w.stop()
	}
}

// candidate returns a candidate with a TTL of ten seconds.
func candidate(locker *redislock.Client, opt *redislock.Options) *redislock.Election {
	return redislock.NewElection(locker, key, 10*time.Second, opt)
}

// singleTry makes a call give up when others hold the lock.
func singleTry() *redislock.Options {
	return &redislock.Options{RetryStrategy: redislock.LimitRetry(redislock.NoRetry(), 0)}
}

// severalHolders are options with which three callers can hold a lock at the same time.
var severalHolders = map[string]redislock.Options{
	"shared":           {Shared: true},
	"limited":          {Limit: 3},
	"shared in queue":  {Shared: true, RetryStrategy: redislock.FairQueue()},
	"limited in queue": {Limit: 3, RetryStrategy: redislock.FairQueue()},
}

// withToken returns the options with a token and metadata, for at most two tries.
func withToken(opt redislock.Options, token, metadata string) *redislock.Options {
	opt.Token = token
	opt.Metadata = metadata
	if opt.RetryStrategy != nil {
		opt.RetryStrategy = redislock.LimitRetry(opt.RetryStrategy, 1)
	}
	return &opt
}
