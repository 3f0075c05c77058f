package claim_test

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/claim"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/schedule"
	"github.com/bsm/redislock/internal/scripts"
	"github.com/bsm/redislock/internal/server"
)

const (
	second = time.Second

	takes = 100 * time.Millisecond // a command, in these tests
	late  = 3 * second             // after it, the first release follows that allows for late commands
	all   = 4                      // releases until such a command can no longer arrive
)

type refusal = redistest.Refusal

// A scripter is a client whose server answers or fails, depending on the time since its start.
type scripter struct {
	redis.Scripter
	start time.Time
	fails func(at time.Duration) error

	mu       sync.Mutex
	runs     []time.Duration // since the start
	answered []time.Duration // those that did not fail
	args     []any           // of the last one
}

func (s *scripter) EvalSha(_ context.Context, _ string, _ []string, args ...any) *redis.Cmd {
	s.mu.Lock()
	at := time.Since(s.start)
	err := s.fails(at)
	s.runs, s.args = append(s.runs, at), args
	if err == nil {
		s.answered = append(s.answered, at)
	}

	s.mu.Unlock()
	time.Sleep(takes)
	return redis.NewCmdResult(int64(1), err)
}

var errUnexpected = errors.New("unexpected call")

// Failures of a server.
func never(time.Duration) error { return nil }

func always(err error) func(time.Duration) error {
	return func(time.Duration) error { return err }
}

func until(end time.Duration, err error) func(time.Duration) error {
	return func(at time.Duration) error {
		if at < end {
			return err
		}
		return nil
	}
}

var (
	request = scripts.Request{
		Keys:     []string{"key"},
		Value:    [1]any{"value"},
		Limit:    scripts.Exclusive,
		TTL:      time.Hour,
		PassesOn: true,
	}
	release = request.ReleaseCall(time.Time{})
)

// claimOn returns a claim on a server that fails as given. If indeterminate is set, a command that
// takes the lock was not answered.
func claimOn(fails func(time.Duration) error, indeterminate bool) (*claim.Claim, *scripter) {
	s := &scripter{fails: fails, start: time.Now()}
	claim := &claim.Claim{Server: server.New(s)}
	if indeterminate {
		claim.Note(server.Result{Err: io.EOF, Indeterminate: true})
	}
	return claim, s
}

// settle waits until nothing is left to do.
func (s *scripter) settle(t *testing.T) {
	t.Helper()
	time.Sleep(2 * time.Minute)
	synctest.Wait()
	assert.Zero(t, schedule.Tasks(s))
}

// A release that fails continues in the background until Redis has answered. If an unanswered
// command may still take the lock, other releases follow until that command can no longer arrive.
// With a shared token, there is no other release, because another call may hold the lock.
func TestClaim(t *testing.T) {
	for name, test := range map[string]struct {
		fails         func(time.Duration) error
		indeterminate bool
		sharedToken   bool
		answered      int  // releases
		more          bool // follow the first
	}{
		"answered":                    {never, false, false, 1, false},
		"refused":                     {until(5*second, refusal("NOPERM")), false, false, 1, true},
		"not answered":                {until(5*second, io.EOF), false, false, 1, true},
		"indeterminate":               {never, true, false, all, true},
		"indeterminate, not answered": {until(second, io.EOF), true, false, all, true},
		"test double fails":           {always(errUnexpected), true, false, 0, false},
		"client closed":               {always(redis.ErrClosed), true, false, 0, false},
		"shared token":                {never, true, true, 1, false},
		"shared token, not answered":  {until(5*second, io.EOF), true, true, 0, false},
	} {
		check := func(t *testing.T, s *scripter) {
			s.settle(t)
			require.Len(t, s.answered, test.answered)
			assert.Equal(t, test.more, len(s.runs) > 1)
			if test.answered == all {
				assert.Equal(t, takes+late, s.answered[1]-s.answered[0])
			}
		}

		t.Run("Release, "+name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				claim, s := claimOn(test.fails, test.indeterminate)
				claim.SharedToken = test.sharedToken
				assert.Equal(t, test.fails(0), claim.Release(t.Context(), release).Err)
				assert.Equal(t, takes, time.Since(s.start))
				check(t, s)
			})
		})

		t.Run("CleanUp, "+name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				claim, s := claimOn(test.fails, test.indeterminate)
				claim.SharedToken = test.sharedToken
				claim.CleanUp(release)
				assert.Zero(t, time.Since(s.start))
				if test.sharedToken {
					s.settle(t)
					assert.Empty(t, s.runs)
					return
				}
				check(t, s)
			})
		})
	}
}

// The first answered release keeps the lock taken for its minimum hold. Later ones only release
// what has come late, and keep nothing.
func TestClaim_Release_minimumHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		claim, s := claimOn(until(second, io.EOF), true)
		require.Error(t, claim.Release(t.Context(), request.ReleaseCall(s.start.Add(time.Minute))).Err)
		time.Sleep(late)
		s.mu.Lock()
		answered, args := s.answered, s.args
		s.mu.Unlock()
		require.Len(t, answered, 1)
		require.Len(t, args, 3)
		assert.InDelta(t, (time.Minute - answered[0]).Milliseconds(), args[2], 1)
		s.settle(t)
		require.Len(t, s.answered, all)
		assert.Len(t, s.args, 2)
	})
}

// However many calls fail to release a lock, it has one clean-up.
func TestClaim_Release_manyCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		claim, s := claimOn(until(10*second, refusal("MISCONF")), false)
		var calls sync.WaitGroup
		for range 200 {
			calls.Go(func() { assert.Equal(t, refusal("MISCONF"), claim.Release(t.Context(), release).Err) })
		}

		calls.Wait()
		assert.Equal(t, 1, schedule.Tasks(s))
		s.settle(t)
		assert.Len(t, s.answered, 1)
		assert.Less(t, len(s.runs), 200+30)
	})
}

// A command fails long after all releases. It may still arrive, so they begin anew, but only if the
// caller has released the lock.
func TestClaim_ReleaseAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		claim, s := claimOn(never, true)
		claim.ReleaseAgain()
		s.settle(t)
		assert.Empty(t, s.runs)

		require.NoError(t, claim.Release(t.Context(), release).Err)
		s.settle(t)
		require.Len(t, s.answered, all)
		claim.ReleaseAgain()
		s.settle(t)
		assert.Len(t, s.answered, 2*all)
	})
}

// During an endless outage, releases are abandoned after a while, so they do not fill the memory.
// That includes those whose turn has never come, because a failing server gets few at a time.
func TestClaim_hopeless(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, s := claimOn(always(io.EOF), false)
		short := release
		short.TTL = second
		first.Release(t.Context(), short)

		const others = 10000
		for range others {
			other := claim.Claim{Server: first.Server}
			other.CleanUp(short)
		}
		time.Sleep(30 * second)
		s.mu.Lock()
		assert.Less(t, len(s.runs), others)
		s.mu.Unlock()
		assert.Equal(t, 1+others, schedule.Tasks(s))
		s.settle(t)

		first.Release(t.Context(), short)
		assert.Equal(t, 1, schedule.Tasks(s), "a later release must go on in the background again")
		s.settle(t)
	})
}

// The orphans of a client that was closed end at once, because no server needs to be spared.
func TestClaim_closedClientLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const orphans = 320 // ten rounds of releases
		first, s := claimOn(always(redis.ErrClosed), false)
		for range orphans {
			other := claim.Claim{Server: first.Server}
			other.CleanUp(release)
		}

		time.Sleep(10*takes + time.Millisecond)
		assert.Zero(t, schedule.Tasks(s))
		s.settle(t)
	})
}

// A claim records an unanswered command that takes the lock. A refresh cannot take it.
func TestClaim_MayComeLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		claim, _ := claimOn(always(io.EOF), false)
		assert.Equal(t, io.EOF, claim.Refresh(t.Context(), request.ShortenCall(time.Hour)).Err)
		assert.False(t, claim.MayComeLate())
		assert.Equal(t, io.EOF, claim.Take(t.Context(), request.TakeCall()).Err)
		assert.True(t, claim.MayComeLate())

		claim, _ = claimOn(never, false)
		assert.NoError(t, claim.Take(t.Context(), request.TakeCall()).Err)
		assert.False(t, claim.MayComeLate())
	})
}
