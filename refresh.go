package redislock

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/bsm/redislock/internal/lease"
	"github.com/bsm/redislock/internal/pace"
	"github.com/bsm/redislock/internal/scripts"
	"github.com/bsm/redislock/internal/server"
)

// Refresh sets a new TTL, which may be shorter than the old one. If Redis does not answer, Refresh
// tries again as opt.RetryStrategy says.
//
// Refresh returns [ErrNotObtained] if the lock has ended. If the lock was released and ctx has
// ended, errors.Is also finds the error of ctx. After any other error, Redis may have set the new
// TTL, may not have set it, or may still set it later.
//
// If Redis does not answer an attempt to shorten the TTL, that attempt may still run later, even
// after a successful retry. So every later refresh extends the lock only by the shorter TTL,
// although it returns nil and sets its own TTL in Redis. [Lock.ValidUntil] tells when the lock
// ends. On a quorum, this does not apply if a majority of the nodes has answered every such
// attempt.
func (l *Lock) Refresh(ctx context.Context, ttl time.Duration, opt *Options) error {
	began := startOf(ctx)
	err := l.orNever().refresh(ctx, ttl, opt)
	stats.refresh.count(err, began.canceled(ctx))

	// A program that refreshes in a goroutine of its own cancels that, and releases the lock. The
	// last refresh may come after both, and must not look like a loss.
	if err == ErrNotObtained && l.Err() == nil && !endedByLock(ctx) {
		return withCause(ctx, err)
	}
	return err
}

func (l *Lock) refresh(ctx context.Context, ttl time.Duration, opt *Options) error {
	if err := checkTTL(ttl); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil && l.lease.Cause() == nil {
		return err
	}

	ttl = ttl.Truncate(time.Millisecond)
	strategy := policyOf(cmp.Or(opt, &noOptions).RetryStrategy).strategy
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, ttl, timeLimit{"the TTL of %v has passed", ttl})
		defer cancel()
	}

	for {
		err := l.tryRefresh(ctx, ttl)
		if err == nil || err == ErrNotObtained || l.claim.Permanent(err, true) {
			return err
		}

		backoff, more := pace.Backoff(strategy)
		if more {
			stats.backoff.Add(1)
			// Wait no longer than the lock lasts, because an expired lock cannot be refreshed.
			more = server.Sleep(ctx, min(backoff, time.Until(l.lease.ValidUntil())))
		}
		if l.lease.Cause() != nil {
			return fmt.Errorf("%w: %w", ErrNotObtained, err)
		}
		if !more {
			return withCause(ctx, err)
		}
	}
}

// tryRefresh tries once to give the lock exactly this TTL.
//
// A command that shortens the TTL does harm if it arrives late, so tryRefresh only sends one if the
// lock has a longer TTL. The lease usually knows that. Otherwise Redis says so, for example if
// another call with the same token has set that TTL.
func (l *Lock) tryRefresh(ctx context.Context, ttl time.Duration) error {
	reply, err := l.sendRefresh(ctx, ttl, l.lease.Outlasts(ttl))
	if reply == scripts.KeptLonger {
		_, err = l.sendRefresh(ctx, ttl, true)
	}
	return err
}

// sendRefresh sends one refresh for the holder. If shortens is not set, a longer TTL stays.
func (l *Lock) sendRefresh(ctx context.Context, ttl time.Duration, shortens bool) (reply int64, _ error) {
	refresh, ok := l.lease.BeginRefresh(ttl, shortens)
	if !ok {
		return 0, ErrNotObtained
	}
	callFor := l.request.RenewCall
	if shortens {
		callFor = l.request.ShortenCall
	}

	// The lease counts a shorter TTL from now on, so the watchdog has to refresh the lock in time
	// for that.
	l.hastenWatchdog()
	r := l.claim.Refresh(ctx, callFor(refresh.TTL))
	err := l.finishRefresh(refresh, r)

	// If a refresh of the watchdog has failed meanwhile, its next try may be due after the lease.
	l.hastenWatchdog()
	return r.Reply, err
}

// hastenWatchdog makes a TickWatchdog refresh the lock within a third of the time that is left.
func (l *Lock) hastenWatchdog() {
	if task := l.refreshes.Load(); task != nil {
		task.Hasten(time.Now().Add(time.Until(l.lease.ValidUntil()) / 3))
	}
}

// finishRefresh records the result of a refresh in the lease. It returns ErrNotObtained if the lock
// has ended.
func (l *Lock) finishRefresh(refresh lease.Refresh, r server.Result) error {
	if r.Err == nil && r.Reply <= 0 {
		l.lease.Lose()
		return ErrNotObtained
	}

	refresh = refresh.Within(cmp.Or(r.Lasts, refresh.TTL))
	switch ended := l.lease.EndRefresh(refresh, r.Err, !r.Indeterminate); {
	case ended == lease.ErrReleased:
		// This comes before r.Err, because a quorum fails refreshes after a release.
		return ErrNotObtained
	case r.Err != nil:
		return r.Err
	case ended != nil:
		// The refresh has extended a lock whose holder was already notified of the loss.
		l.claim.CleanUp(l.releaseCall())
		return ErrNotObtained
	}
	return nil
}
