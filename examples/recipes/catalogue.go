package recipes

import (
	"context"
	"log/slog"
	"math"
	"time"

	"github.com/bsm/redislock"
)

// A catalogue is a cache that many processes read. If it is outdated, one of them rebuilds it.
//
// If a process has thousands of readers, let only one of them call rebuild, for example by
// golang.org/x/sync/singleflight.
//
// No process reads the catalogue during a rebuild. If a process dies in the middle of a rebuild,
// the next reader finds the catalogue outdated and rebuilds it. So no process reads half of it.
type catalogue struct {
	locker   *redislock.Client
	watchdog *redislock.TickWatchdog
	key      string // of the lock; the data has another key

	// outdated reports whether the catalogue has to be rebuilt. It must be true until build has
	// finished, so it should check what build writes last.
	outdated func(ctx context.Context) (bool, error)

	// build builds the catalogue. It must return when ctx ends, because other processes may read or
	// build the catalogue from then on.
	build func(ctx context.Context) error
}

// catalogueTTL is how long the other processes wait if one dies while it reads or rebuilds.
const catalogueTTL = 10 * time.Second

// read runs fn beside any number of other readers. If the catalogue is outdated, it is rebuilt
// first. ctx limits the wait, too.
func (c *catalogue) read(ctx context.Context, fn func(ctx context.Context) error) error {
	for {
		var outdated bool
		err := c.locker.Do(ctx, c.key, catalogueTTL, c.options(true), func(ctx context.Context) (err error) {
			outdated, err = c.outdated(ctx)
			if err != nil || outdated {
				return err
			}
			return fn(ctx)
		})
		if err != nil || !outdated {
			return err
		}
		if err := c.rebuild(ctx); err != nil {
			return err
		}
	}
}

// rebuild waits until no process reads, and builds the catalogue. Readers that come later wait for
// it, so they cannot keep it waiting forever.
//
// When it gets the lock, another process may have built the catalogue already. So it checks again.
func (c *catalogue) rebuild(ctx context.Context) error {
	return c.locker.Do(ctx, c.key, catalogueTTL, c.options(false), func(ctx context.Context) error {
		outdated, err := c.outdated(ctx)
		if err != nil || !outdated {
			return err
		}
		return c.build(ctx)
	})
}

func (c *catalogue) options(shared bool) *redislock.Options {
	return &redislock.Options{
		Shared:        shared,
		RetryStrategy: redislock.FairQueue(),
		MaxWait:       math.MaxInt64, // only ctx limits the wait
		Watchdog:      c.watchdog,
		Logger:        slog.Default(),
	}
}
