package redislock

import (
	"context"
	"log/slog"

	"github.com/bsm/redislock/internal/server"
)

// Context returns a copy of parent that is canceled when the lock is released or lost. errors.Is
// then finds [ErrLockNotHeld] in its context.Cause. [FromContext] finds the lock in it.
//
// To obtain the lock again after its release, use parent, because this context has ended.
func (l *Lock) Context(parent context.Context) context.Context {
	l = l.orNever()
	if l.claim != nil {
		parent = &lockContext{parent, l}
	}
	return l.lease.Context(parent)
}

// FromContext returns the innermost lock whose context ctx is or derives from, or nil if there is
// none. That is the context of the function in [Client.Do], [Election.Serve] and [Election.Run], or
// one from [Lock.Context]. Use it to get the [Lock.FenceToken] there.
//
// The lock may have ended, because FromContext also finds it in a context that has ended, or that
// was detached by context.WithoutCancel. So FromContext is no way to make a lock reentrant.
func FromContext(ctx context.Context) *Lock { return findLock(ctx, lockID{}) }

// A lockID identifies a lock in Redis, whichever caller holds it. The zero value matches any lock.
type lockID struct {
	backend *server.Callers // identifies the backend
	key     string          // the first key of the lock in Redis
}

// findLock returns the innermost lock in ctx that matches id, or nil.
func findLock(ctx context.Context, id lockID) *Lock {
	l, _ := ctx.Value(id).(*Lock)
	return l
}

// A lockContext has a lock as its value for each lockID that matches it.
type lockContext struct {
	context.Context
	lock *Lock
}

func (c *lockContext) Value(key any) any {
	switch key {
	case lockID{}, lockID{c.lock.backend.callers(), c.lock.request.Keys[0]}:
		return c.lock
	default:
		return c.Context.Value(key)
	}
}

// logWaitForItself logs that the holder has been waiting for its own lock.
func (l *Lock) logWaitForItself() {
	if l.lease.Cause() == nil { // otherwise, only a context of the lock is left
		l.log(slog.LevelWarn, "the holder of a lock waits for the same lock, which is not reentrant",
			"keys", l.request.Keys)
	}
}
