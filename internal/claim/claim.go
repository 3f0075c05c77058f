// Package claim tracks what a call may have in Redis, which is a lock or a place in its queue, and
// releases it in the background if no caller holds it because a call has failed.
//
// A command is indeterminate if it was not answered. It may have run, or may still run later. So a
// failed call may have taken the lock without the caller's knowledge, and a failed release may have
// left it taken. Such a claim is an orphan.
package claim

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock/internal/server"
)

// A Claim is the lock, or the entry in its queue, that a call may have on a server. Unless the
// token is shared, no other call uses the same value, so a release affects no other caller, however
// late it runs.
//
// A Claim embeds its server, whose methods implement schedule.Runner.
type Claim struct {
	*server.Server

	// SharedToken is set if other calls may hold the lock by the same custom token. Then only their
	// callers release it, because a clean-up could take the lock away from one of them.
	SharedToken bool

	orphan atomic.Pointer[orphan] // nil until it is needed
}

// Take runs a call that may take the lock.
func (c *Claim) Take(ctx context.Context, call server.Call) server.Result {
	r := c.Run(ctx, call)
	c.Note(r)
	return r
}

// Note records the result of a command that may take the lock. Take does this itself.
func (c *Claim) Note(r server.Result) {
	if r.Indeterminate {
		o := c.lockOrphan()
		defer o.mu.Unlock()
		o.mayComeLate = true
	}
}

// MayComeLate reports whether a command that may take the lock was not answered.
func (c *Claim) MayComeLate() bool {
	o := c.lockOrphan()
	defer o.mu.Unlock()
	return o.mayComeLate
}

// Refresh runs a call that sets the TTL of a lock, but cannot take it.
func (c *Claim) Refresh(ctx context.Context, call server.Call) server.Result { return c.Run(ctx, call) }

// Release runs a call that releases the claim. If it fails, or an unanswered command may still take
// the lock, the releases continue in the background.
func (c *Claim) Release(ctx context.Context, call server.Call) server.Result {
	r := c.Run(ctx, call)
	if c.SharedToken || r.Err == nil && c.orphan.Load() == nil {
		return r
	}

	// Permanent may ask the Redis client whether it is closed, so call it without the mutex.
	permanent := c.Permanent(r.Err, true)

	o := c.lockOrphan()
	defer o.mu.Unlock()
	o.call = call
	if next, done := o.afterTry(time.Now(), r.Err == nil, permanent); !done {
		o.releaseLocked(next)
	}
	return r
}

// CleanUp runs a call that releases the claim in the background.
func (c *Claim) CleanUp(call server.Call) {
	if c.SharedToken {
		return
	}
	o := c.lockOrphan()
	defer o.mu.Unlock()
	o.call = call
	o.releaseLocked(time.Time{})
}

// ReleaseAgain releases the claim once more in the background if it was released before, or if a
// release is under way. Call it when a command that can take the lock is answered only after the
// caller has gone on.
func (c *Claim) ReleaseAgain() {
	o := c.lockOrphan()
	defer o.mu.Unlock()

	o.answeringSince = time.Time{} // the releases begin anew
	if o.call.Script != nil {
		o.releaseLocked(time.Time{})
	}
}

// Lose does nothing. On a single server, no refresh can take a lost lock again.
func (c *Claim) Lose() {}

// lockOrphan returns the orphan of the claim, with its mutex locked.
func (c *Claim) lockOrphan() *orphan {
	c.orphan.CompareAndSwap(nil, &orphan{server: c.Server})
	o := c.orphan.Load()
	o.mu.Lock()
	return o
}
