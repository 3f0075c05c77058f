package recipes

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/redislocktest"
)

// A process dies in the middle of a rebuild. The next reader rebuilds the catalogue, and does not
// read half of it.
func TestCatalogue_read(t *testing.T) {
	server := redistest.Embedded(t)
	articles := 0
	c := &catalogue{
		locker:   redislock.New(redistest.Client(t, server.Addr())),
		watchdog: redislock.NewTickWatchdog(0),
		key:      "catalogue",
		outdated: func(context.Context) (bool, error) { return articles < 2, nil },
	}
	read := func(context.Context) error {
		assert.Equal(t, 2, articles)
		return nil
	}

	dies := errors.New("the process dies")
	c.build = func(context.Context) error {
		articles = 1
		return dies
	}
	assert.ErrorIs(t, c.read(t.Context(), read), dies)

	c.build = func(context.Context) error {
		articles = 2
		return nil
	}
	assert.NoError(t, c.read(t.Context(), read))
}

// A source has the data of a catalogue, which is outdated until a build has succeeded.
type source struct {
	first  func(ctx context.Context) error // is the first build; each later one takes a second
	builds atomic.Int64
	built  atomic.Bool
}

func (s *source) build(ctx context.Context) error {
	build := lasting(time.Second)
	if s.builds.Add(1) == 1 {
		build = s.first
	}
	err := build(ctx)
	s.built.Store(err == nil)
	return err
}

// process returns the catalogue as one more process has it.
func (s *source) process(server *redislocktest.Server) *catalogue {
	return &catalogue{
		locker:   redislock.New(server.Client()),
		watchdog: redislock.NewTickWatchdog(0),
		key:      "catalogue",
		outdated: func(context.Context) (bool, error) { return !s.built.Load(), nil },
		build:    s.build,
	}
}

// lasting returns work that takes the time length, unless its context ends.
func lasting(length time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		select {
		case <-time.After(length):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Requests keep coming to two processes, and give up before the first rebuild has ended. Each
// returns in time, and all that last until the catalogue is ready are served.
func TestCatalogue_rush(t *testing.T) {
	const ms, second, timeout = time.Millisecond, time.Second, 2 * time.Second
	for name, test := range map[string]struct {
		gap        time.Duration // between two requests
		firstBuild time.Duration
		ready      time.Duration
		builds     int64
	}{
		"the source hangs once":    {gap: 50 * ms, firstBuild: 5 * second, ready: 5 * second, builds: 1},
		"a slow rebuild":           {gap: 50 * ms, firstBuild: 3 * second, ready: 3 * second, builds: 1},
		"a rebuild hangs for good": {gap: 1700 * ms, firstBuild: time.Hour, ready: time.Minute + second, builds: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := redislocktest.NewServer(t)
				s := &source{first: lasting(test.firstBuild)}
				processes := []*catalogue{s.process(server), s.process(server)}

				ready := time.Now().Add(test.ready)
				var requests sync.WaitGroup
				for i := 0; time.Since(ready) < timeout; i++ {
					requests.Go(func() {
						deadline := time.Now().Add(timeout)
						ctx, cancel := context.WithDeadline(t.Context(), deadline)
						defer cancel()
						err := processes[i%2].read(ctx, func(context.Context) error {
							assert.True(t, s.built.Load())
							return nil
						})

						assert.False(t, time.Now().After(deadline), "request %d is late", i)
						if deadline.After(ready) {
							assert.NoError(t, err, "request %d", i)
						}
					})
					time.Sleep(test.gap)
				}
				requests.Wait()
				assert.Equal(t, test.builds, s.builds.Load())
			})
		})
	}
}

// Many requests of a process find the catalogue outdated. Only one rebuild queues for the lock.
func TestCatalogue_oneRebuildQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &source{first: lasting(time.Second)}
		c := s.process(redislocktest.NewServer(t))
		c.outdated = func(context.Context) (bool, error) {
			time.Sleep(time.Millisecond) // so that all requests get here
			return !s.built.Load(), nil
		}
		reader, err := c.locker.Obtain(t.Context(), c.key, catalogueTTL, c.options(true))
		require.NoError(t, err)

		var requests sync.WaitGroup
		for range 10 {
			requests.Go(func() { assert.NoError(t, c.read(t.Context(), lasting(0))) })
		}
		time.Sleep(time.Second)
		info, err := c.locker.Inspect(t.Context(), c.key)
		assert.NoError(t, err)
		assert.Len(t, info.Waiters, 1)

		assert.NoError(t, reader.Release(t.Context()))
		requests.Wait()
	})
}

// A rebuild ends with its lock, and the next request starts another.
func TestCatalogue_lockIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		s := &source{first: lasting(time.Hour)}
		c := s.process(server)

		start := time.Now()
		time.AfterFunc(time.Second, func() { server.Lose(c.key) })
		assert.ErrorIs(t, c.read(t.Context(), lasting(0)), redislock.ErrLockNotHeld)
		assert.Less(t, time.Since(start), catalogueTTL)
		assert.NoError(t, c.read(t.Context(), lasting(0)))
	})
}

// A rebuild that hangs and ignores its context does not keep the other processes out for good.
func TestCatalogue_buildIgnoresItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		s := &source{first: func(context.Context) error { return lasting(time.Hour)(t.Context()) }}
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.ErrorIs(t, s.process(server).read(ctx, lasting(0)), context.DeadlineExceeded)

		assert.NoError(t, s.process(server).read(t.Context(), lasting(0)))
		assert.WithinDuration(t, start.Add(time.Minute), time.Now(), 2*time.Second)
	})
}

// A panic of build fails its requests, and does not end the process.
func TestCatalogue_buildPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &source{first: func(context.Context) error { panic("no articles") }}
		c := s.process(redislocktest.NewServer(t))

		assert.ErrorContains(t, c.read(t.Context(), lasting(0)), "no articles")
		assert.NoError(t, c.read(t.Context(), lasting(0)))
	})
}

// maxRebuild ends a build that hangs, and may leave a slow one more than a minute.
func TestCatalogue_maxRebuild(t *testing.T) {
	const build = 70 * time.Second
	for name, test := range map[string]struct {
		maxRebuild time.Duration
		took       time.Duration
		err        error
	}{
		"zero":  {took: time.Minute, err: redislock.ErrLockNotHeld},
		"short": {maxRebuild: 5 * time.Second, took: 5 * time.Second, err: redislock.ErrLockNotHeld},
		"long":  {maxRebuild: 2 * time.Minute, took: build},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &source{first: lasting(build)}
				c := s.process(redislocktest.NewServer(t))
				c.maxRebuild = test.maxRebuild

				start := time.Now()
				assert.ErrorIs(t, c.read(t.Context(), lasting(0)), test.err)
				assert.WithinDuration(t, start.Add(test.took), time.Now(), time.Second)
			})
		})
	}
}

// A rebuild that still waits for a reader has left the queue when stop returns, and never builds.
func TestCatalogue_stop_duringTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		s := &source{first: lasting(time.Second)}
		c := s.process(server)
		waiters := func() []redislock.Waiter {
			info, err := c.locker.Inspect(t.Context(), c.key)
			require.NoError(t, err)
			return info.Waiters
		}
		reader, err := redislock.Obtain(t.Context(), server.Client(), c.key, catalogueTTL, c.options(true))
		require.NoError(t, err)

		request := make(chan error, 1)
		go func() { request <- c.read(t.Context(), lasting(0)) }()
		time.Sleep(time.Second)
		require.Len(t, waiters(), 1)

		c.stop()
		assert.Empty(t, waiters())
		assert.ErrorIs(t, <-request, context.Canceled)

		require.NoError(t, reader.Release(t.Context()))
		assert.Empty(t, server.Client().Keys(t.Context(), "*").Val())
		assert.Zero(t, s.builds.Load())
	})
}

// A process ends during a build that needs a moment to notice. Another process builds as soon as
// that build has returned, and no earlier.
func TestCatalogue_stop_duringTheBuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const notice = 300 * time.Millisecond
		server := redislocktest.NewServer(t)
		s := &source{first: func(ctx context.Context) error {
			<-ctx.Done()
			time.Sleep(notice)
			return ctx.Err()
		}}
		client := server.Client()
		c := s.process(server)
		c.locker = redislock.New(client)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, c.read(ctx, lasting(0)), context.DeadlineExceeded)
		other := make(chan error, 1)
		go func() { other <- s.process(server).read(t.Context(), lasting(0)) }()

		start := time.Now()
		c.stop()
		require.NoError(t, client.Close())
		assert.Equal(t, notice, time.Since(start))

		assert.NoError(t, <-other)
		assert.Equal(t, notice+time.Second, time.Since(start), "the second build takes a second")
	})
}

// After stop, no rebuild begins, but a catalogue that another process has built is still read.
func TestCatalogue_stop_withoutRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		s := &source{first: lasting(time.Second)}
		c := s.process(server)

		c.stop()
		c.stop()
		assert.ErrorIs(t, c.read(t.Context(), lasting(0)), errCatalogueStopped)
		assert.Zero(t, s.builds.Load())

		require.NoError(t, s.process(server).read(t.Context(), lasting(0)))
		assert.NoError(t, c.read(t.Context(), lasting(0)))
	})
}
