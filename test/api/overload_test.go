// Locks on a healthy Redis that get more requests than they can serve.

package api_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// An overload is a stream of requests for one lock, which keep coming whether or not earlier ones
// were served.
type overload struct {
	roundTrip time.Duration
	gap       time.Duration // between two requests
	deadline  time.Duration // of each request, or 0
	byDo      bool
	opt       redislock.Options
}

// overloadWork is how long a request of an overload holds the lock.
const overloadWork = 10 * time.Millisecond

// request makes one request, which calls work under the lock.
func (o overload) request(ctx context.Context, locker *redislock.Client, work func()) error {
	if o.deadline > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.deadline)
		defer cancel()
	}
	if o.byDo {
		return locker.Do(ctx, key, ttl, &o.opt, func(context.Context) error {
			work()
			return nil
		})
	}

	lock, err := locker.Obtain(ctx, key, ttl, &o.opt)
	if err != nil {
		return err
	}
	work()
	return lock.Release(context.WithoutCancel(ctx))
}

// run makes requests until the queue is full, and then for the time measured. It returns the
// numbers of the requests that were served in that time.
func (o overload) run(t *testing.T, locker *redislock.Client, measured time.Duration) (served []int) {
	full := time.Now().Add(3*max(o.opt.MaxWait, o.deadline) + 5*o.roundTrip)
	var mu sync.Mutex
	holders := 0
	work := func(number int) {
		mu.Lock()
		holders++
		assert.LessOrEqual(t, holders, max(o.opt.Limit, 1))
		if since := time.Since(full); since > 0 && since <= measured {
			served = append(served, number)
		}
		mu.Unlock()

		time.Sleep(overloadWork)
		mu.Lock()
		holders--
		mu.Unlock()
	}

	var requests sync.WaitGroup
	for number := 0; time.Since(full) < measured; number++ {
		requests.Go(func() {
			if err := o.request(t.Context(), locker, func() { work(number) }); err != nil {
				assert.ErrorIs(t, err, redislock.ErrNotObtained)
			}
		})
		time.Sleep(o.gap)
	}
	requests.Wait()
	return served
}

// In a full queue, each handover goes to a waiter whose time is about to end. The lock still serves
// half of the turns that round trip and work allow, in order.
func TestFairQueue_overload(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	type options = redislock.Options
	for name, test := range map[string]overload{
		"another zone":      {roundTrip: 2 * ms, gap: 1700 * time.Microsecond, opt: options{MaxWait: 20 * ms}},
		"another region":    {roundTrip: 70 * ms, gap: 47 * ms, opt: options{MaxWait: 2000 * ms}},
		"another continent": {roundTrip: 200 * ms, gap: 97 * ms, opt: options{MaxWait: 1000 * ms}},
		"no time to wait":   {roundTrip: 70 * ms, gap: 31 * ms, opt: options{MaxWait: 50 * ms}},
		"a later deadline":  {roundTrip: 20 * ms, gap: 13 * ms, deadline: 300 * ms, opt: options{MaxWait: 200 * ms}},
		"Do": {
			roundTrip: 20 * ms, gap: 13 * ms, deadline: 300 * ms, byDo: true, opt: options{MaxWait: 200 * ms},
		},
		"a Limit":     {roundTrip: 200 * ms, gap: 47 * ms, opt: options{MaxWait: 700 * ms, Limit: 2}},
		"a FenceKey":  {roundTrip: 200 * ms, gap: 97 * ms, opt: options{MaxWait: 700 * ms, FenceKey: "fence"}},
		"MinReplicas": {roundTrip: 200 * ms, gap: 147 * ms, opt: options{MaxWait: 700 * ms, MinReplicas: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				near := redistest.Simulated(t)
				distance := redistest.Distance{RoundTrip: test.roundTrip}
				far := redistest.Another(t, near, distance.Away)
				warmUp(t, far, fair())
				openConnections(t, far, 20) // or a request that opens one is overtaken

				const turns = 16
				turn := test.roundTrip + overloadWork
				if test.opt.MinReplicas > 0 {
					turn += test.roundTrip // for the confirmation
				}
				served := test.run(t, redislock.New(far).WithOptions(fair()), turns*turn)

				assert.GreaterOrEqual(t, len(served), max(test.opt.Limit, 1)*turns/2)
				assert.True(t, slices.IsSorted(served), served)
				requireGone(t, near, key, holdersKey, queueKey, waitersKey)
			})
		})
	}
}

// A waiter is handed the lock just before its time ends, so the message comes too late. It keeps
// the lock if its context lasts. Otherwise it hands the lock to the next waiter by one command.
func TestFairQueue_handoverAtTheLastMoment(t *testing.T) {
	t.Parallel()
	const wait, roundTrip = 2 * time.Second, 100 * time.Millisecond
	noWork := func(context.Context) error { return nil }
	byObtain := func(ctx context.Context, locker *redislock.Client, opt *redislock.Options) error {
		_, err := locker.Obtain(ctx, key, ttl, opt)
		return err
	}
	byMulti := func(ctx context.Context, locker *redislock.Client, opt *redislock.Options) error {
		_, err := locker.ObtainMulti(ctx, []string{key}, ttl, opt)
		return err
	}
	byDo := func(ctx context.Context, locker *redislock.Client, opt *redislock.Options) error {
		return locker.Do(ctx, key, ttl, opt, noWork)
	}
	byElection := func(ctx context.Context, locker *redislock.Client, opt *redislock.Options) error {
		return redislock.NewElection(locker, key, ttl, opt).Run(ctx, noWork)
	}

	for name, test := range map[string]struct {
		call              func(context.Context, *redislock.Client, *redislock.Options) error
		maxWait, deadline time.Duration
		canceled          bool
		want              error
	}{
		"Obtain, MaxWait":       {call: byObtain, maxWait: wait, deadline: forever},
		"Obtain, deadline":      {call: byObtain, deadline: wait, want: redislock.ErrNotObtained},
		"Obtain, both":          {call: byObtain, maxWait: wait, deadline: wait + 1, want: redislock.ErrNotObtained},
		"Obtain, canceled":      {call: byObtain, deadline: forever, canceled: true, want: redislock.ErrNotObtained},
		"ObtainMulti, MaxWait":  {call: byMulti, maxWait: wait, deadline: forever},
		"ObtainMulti, deadline": {call: byMulti, deadline: wait, want: redislock.ErrNotObtained},
		"Do, MaxWait":           {call: byDo, maxWait: wait, deadline: 2 * wait},
		"Do, deadline":          {call: byDo, deadline: wait, want: redislock.ErrNotObtained},
		"Do, both":              {call: byDo, maxWait: wait, deadline: wait + 1, want: redislock.ErrNotObtained},
		"candidate, MaxWait":    {call: byElection, maxWait: wait, deadline: forever},
		"candidate, deadline":   {call: byElection, deadline: wait, want: context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				near := redistest.Simulated(t)
				distance := redistest.Distance{RoundTrip: roundTrip}
				far := redistest.Another(t, near, distance.Away)
				openConnections(t, far, 3)
				holder := obtain(t, near, fair())

				ctx, cancel := context.WithTimeout(t.Context(), test.deadline)
				defer cancel()
				if test.canceled {
					time.AfterFunc(wait, cancel)
				}
				time.AfterFunc(wait-time.Millisecond, func() { assert.NoError(t, holder.Release(t.Context())) })
				start := time.Now()
				opt := &redislock.Options{RetryStrategy: redislock.FairQueue(), MaxWait: test.maxWait}
				require.ErrorIs(t, test.call(ctx, redislock.New(far), opt), test.want)

				if test.want != nil {
					assert.Equal(t, wait+roundTrip, time.Since(start))
					requireGone(t, near, key)
				}
			})
		})
	}
}
