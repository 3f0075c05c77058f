package main

import (
	"context"
	"log"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock"
)

// mailboxes serves mailboxes in several processes. One process at a time serves a mailbox, and
// holds its lock for as long as it runs.
type mailboxes struct {
	locker *redislock.Client
	names  []string

	// serve serves a mailbox until ctx ends. If it returns earlier, it is called again, perhaps in
	// another process.
	serve func(ctx context.Context, name string)
}

// run serves all mailboxes that no other process serves, until ctx ends. Then it releases their
// locks, so that other processes can take over at once. In a rolling update, the new process gets
// the mailboxes of the old one.
func (m *mailboxes) run(ctx context.Context) error {
	watchdog := redislock.NewTickWatchdog(0)
	locker := m.locker.WithOptions(&redislock.Options{
		Watchdog:      watchdog,
		RetryStrategy: redislock.FairQueue(),
		MaxWait:       math.MaxInt64, // the other process may run for months
	})

	var serving sync.WaitGroup
	var gaveUp atomic.Bool // a call was waiting when ctx ended
	for _, name := range m.names {
		serving.Go(func() {
			for ctx.Err() == nil {
				err := m.serveNext(ctx, locker, name)
				if err != nil && ctx.Err() == nil {
					log.Println("not served:", err) // Redis would refuse every later call, too
					return
				}
				if err != nil {
					gaveUp.Store(true)
				}
				pause(ctx) // serve may fail at once, again and again
			}
		})
	}
	serving.Wait()

	// Kubernetes kills a process that has not ended 30 seconds after SIGTERM.
	ending, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	err := watchdog.Release(ending)
	if gaveUp.Load() {
		time.Sleep(timeToLeave)
	}
	return err
}

// timeToLeave is for calls that have given up waiting. If hundreds do that together, the library
// takes them out of their queues in the background. A process that exits before that may be handed
// locks, which then stay taken for their TTL.
const timeToLeave = 3 * time.Second

// pause waits for a moment, or until ctx ends.
func pause(ctx context.Context) {
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
	}
}

// serveNext waits for the lock of a mailbox, and serves the mailbox once.
func (m *mailboxes) serveNext(ctx context.Context, locker *redislock.Client, name string) error {
	lock, err := locker.Obtain(ctx, name, 30*time.Second, nil)
	if err != nil {
		return err
	}
	m.serve(lock.Context(ctx), name)

	// When ctx ends, run releases all locks together, which is faster. Until then, release this
	// lock here, because the next call of Obtain would wait for it. An error does no harm, because
	// it means that the lock was lost, or that the library will release it in the background.
	if ctx.Err() == nil {
		_ = lock.Release(ctx)
	}
	return nil
}
