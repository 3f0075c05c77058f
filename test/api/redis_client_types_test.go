// Locks by each type of Redis client.

package api_test

import (
	"context"
	"errors"
	"fmt"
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

// Every client obtains and refreshes locks, and waits for them in order.
func TestClients(t *testing.T) {
	t.Parallel()
	for name, connect := range map[string]func(t *testing.T, server *redistest.Server) redislock.RedisClient{
		"universal": func(t *testing.T, server *redistest.Server) redislock.RedisClient {
			client := redis.NewUniversalClient(&redis.UniversalOptions{Addrs: []string{server.Addr}})
			t.Cleanup(func() { _ = client.Close() })
			return client
		},
		"auto pipeline": func(t *testing.T, server *redistest.Server) redislock.RedisClient {
			return redistest.AutoPipeliner(t, server.Client(), "AutoPipeline")
		},
		"async auto pipeline": func(t *testing.T, server *redistest.Server) redislock.RedisClient {
			return redistest.AutoPipeliner(t, server.Client(), "AsyncAutoPipeline")
		},
		"Ring": func(t *testing.T, server *redistest.Server) redislock.RedisClient {
			return ringOf(t, server.Addr)
		},
		"wrapper": func(t *testing.T, server *redistest.Server) redislock.RedisClient {
			return struct{ redistest.Commands }{server.Client()}
		},
		"not comparable": func(t *testing.T, server *redistest.Server) redislock.RedisClient {
			return struct {
				redistest.Commands
				notComparable []int
			}{Commands: server.Client()}
		},
		"only scripts": func(t *testing.T, server *redistest.Server) redislock.RedisClient {
			return struct{ redis.Scripter }{server.Client()}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := redistest.Start(t)
			rdb := server.Client()
			client := connect(t, server)

			first := obtain(t, client, &redislock.Options{Token: "me", Metadata: "first"})
			again := obtain(t, client, &redislock.Options{Token: "me", Metadata: "second"})
			assert.Equal(t, "mesecond", rdb.Get(t.Context(), key).Val())
			assert.Equal(t, redislock.ErrLockNotHeld, first.Release(t.Context()))
			require.NoError(t, again.Release(t.Context()))

			lock := obtain(t, client, &redislock.Options{
				RetryStrategy: redislock.FairQueue(),
				Watchdog:      redislock.NewTickWatchdog(20 * time.Millisecond),
			})
			awaitRefresh(t, lock)
			waiters := newWaiterGroup(t, rdb, key)
			waiters.joinMany(redislock.New(client))
			waiters.requirePrompt(lock)

			requireReadersAndWriters(t, "readers", rdb, client)
			awaitNoKeys(t, rdb)
		})
	}
}

// A type of the user's own may change the keys of scripts. So the library uses nothing but scripts
// with such a client, also for refreshes and waiters.
func TestClients_thatChangeKeys(t *testing.T) {
	t.Parallel()
	rdb := redistest.Start(t).Client()
	locker := redislock.New(prefixingClient{rdb})
	lock, err := locker.Obtain(t.Context(), "{job}", ttl, &redislock.Options{
		RetryStrategy: redislock.FairQueue(),
		Watchdog:      redislock.NewTickWatchdog(20 * time.Millisecond),
	})
	require.NoError(t, err)
	assert.Equal(t, lock.Token(), rdb.Get(t.Context(), "my-{job}").Val())
	awaitRefresh(t, lock)

	waiters := newWaiterGroup(t, rdb, "{job}")
	waiters.inRedis = "my-{job}"
	waiters.joinMany(locker)
	waiters.requirePrompt(lock)
	awaitNoKeys(t, rdb)
}

// A hook adds a prefix to the keys of plain commands, but not to those of scripts. A lock can be
// released all the same.
func TestClients_hookChangesKeys(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		rdb.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
			for _, cmd := range cmds {
				if name := cmd.Name(); name == "set" || name == "delex" {
					cmd.Args()[1] = "my-" + cmd.Args()[1].(string)
				}
			}
			return next()
		}))
		for range 5 {
			require.NoError(t, obtain(t, rdb, nil).Release(t.Context()))
		}
		requireGone(t, rdb, key)
	})
}

// A hook wraps errors, as those for traces do. The wrapped reply nil still means that the lock is
// taken.
func TestClients_hookWrapsErrors(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		rdb.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
			if err := next(); err != nil {
				return errors.Join(errors.New("traced"), err)
			}
			return nil
		}))
		lock := obtain(t, rdb, nil)
		_, err := redislock.Obtain(t.Context(), rdb, key, ttl, nil)
		require.Equal(t, redislock.ErrNotObtained, err)
		require.NoError(t, lock.Release(t.Context()))
		require.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
	})
}

// A breaker is a circuit breaker. go-redis asks it before it sends a command.
type breaker struct{ open atomic.Bool }

func (b *breaker) Allow() error {
	if b.open.Load() {
		return errors.New("circuit breaker is open")
	}
	return nil
}

func (*breaker) ReportResult(error) {}

// An open circuit breaker counts as an outage: releases continue in the background, and callers
// that may wait do so. The same holds for a client type of the user's own.
func TestClients_withACircuitBreaker(t *testing.T) {
	t.Parallel()
	for _, own := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ctx := t.Context()
			b := &breaker{}
			rdb := redistest.Simulated(t, func(o *redis.Options) { o.Limiter = b })
			var client redislock.RedisClient = rdb
			if own {
				client = struct{ redistest.Commands }{rdb}
			}
			locker := redislock.New(client)

			for name, call := range map[string]func() error{
				"MaxWait": func() error {
					_, err := locker.Obtain(ctx, "polls", ttl, &redislock.Options{MaxWait: time.Hour})
					return err
				},
				"queue": func() error {
					_, err := locker.Obtain(ctx, "queue", time.Hour, fair())
					return err
				},
				"candidate": func() error {
					lead := func(context.Context) error { return nil }
					return redislock.NewElection(locker, "leader", ttl, nil).Run(ctx, lead)
				},
			} {
				lock, err := locker.Obtain(ctx, key, ttl, nil)
				require.NoError(t, err)
				b.open.Store(true)
				time.AfterFunc(time.Minute, func() { b.open.Store(false) })
				_, err = locker.Obtain(ctx, "impatient", ttl, nil)
				require.ErrorContains(t, err, "circuit breaker is open")
				require.Error(t, lock.Release(ctx))

				start := time.Now()
				require.NoError(t, call(), name)
				assert.GreaterOrEqual(t, time.Since(start), 59*time.Second, name)
				time.Sleep(5 * time.Second)
				requireGone(t, rdb, key)
			}
		})
	}
}

// After a client is closed, nothing goes on in the background for it.
func TestClients_closed(t *testing.T) {
	t.Parallel()
	b := &breaker{}
	rdb := redis.NewClient(&redis.Options{Addr: redistest.Embedded(t).Addr(), Limiter: b})
	lock := obtain(t, rdb, nil)
	b.open.Store(true)
	require.Error(t, lock.Release(t.Context()))
	require.NoError(t, rdb.Close())
	b.open.Store(false)
	awaitNoTasks(t, rdb)
}

// A struct hides a Ring whose only shard is down. Waiting in a queue fails, but does not end the
// process, although some versions of go-redis panic when such a Ring subscribes.
func TestClients_hiddenRingIsDown(t *testing.T) {
	t.Parallel()
	shard := redistest.Embedded(t)
	ring := redis.NewRing(&redis.RingOptions{
		Addrs:              map[string]string{"only": shard.Addr()},
		HeartbeatFrequency: 20 * time.Millisecond,
	})
	defer ring.Close()
	hidden := struct{ redistest.Commands }{ring}
	obtain(t, hidden, nil)

	shard.Close()
	require.Eventually(t, func() bool { return ring.Len() == 0 }, patience, time.Millisecond)
	_, err := redislock.Obtain(t.Context(), hidden, "another", ttl, &redislock.Options{
		RetryStrategy: redislock.FairQueue(),
		MaxWait:       300 * time.Millisecond,
	})
	require.Error(t, err)
}

// A guardedClient has a circuit breaker in front of its scripts.
type guardedClient struct {
	redistest.Commands
	client *redis.Client
	open   *atomic.Bool
}

// These stand for the methods that an embedded *redis.Client would promote.
func (c guardedClient) Options() *redis.Options     { return c.client.Options() }
func (c guardedClient) PoolStats() *redis.PoolStats { return c.client.PoolStats() }

func (c guardedClient) EvalSha(ctx context.Context, digest string, keys []string, args ...any) *redis.Cmd {
	if c.open.Load() {
		return redis.NewCmdResult(nil, errors.New("the circuit breaker is open"))
	}
	return c.Commands.EvalSha(ctx, digest, keys, args...)
}

// A client that has had a connection is no test double, even before its first lock. So a call waits
// until its circuit breaker closes.
func TestClients_firstLockBehindABreaker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t)
		var open atomic.Bool
		open.Store(true)
		time.AfterFunc(5*time.Second, func() { open.Store(false) })

		obtain(t, guardedClient{Commands: rdb, client: rdb, open: &open}, &redislock.Options{MaxWait: ttl})
	})
}

// The first lock of a client is granted, but a hook returns an error. The lock does not stay taken.
func TestClients_firstLockFailsByAHook(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t)
		warmUp(t, redistest.Another(t, rdb), nil) // so that Redis knows the script
		errSlow := errors.New("the call has taken too long")
		rdb.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
			if err := next(); redistest.CommandName(cmds[0]) != "obtain" {
				return err
			}
			return errSlow
		}))

		_, err := redislock.Obtain(t.Context(), rdb, key, time.Hour, nil)
		require.ErrorIs(t, err, errSlow)
		awaitFree(t, rdb)
	})
}

// A generatedMock fails its test if a method is called that it does not expect.
type generatedMock struct {
	scripter
	t *testing.T
}

func (m generatedMock) PoolStats() *redis.PoolStats {
	m.t.Error("unexpected call of PoolStats")
	return nil
}

// To tell a test double from a client, the library calls no method of redis.UniversalClient.
func TestClients_generatedMock(t *testing.T) {
	t.Parallel()
	mock := generatedMock{scripter{answer: func(context.Context, string) (any, error) { return nil, errWork }}, t}
	_, err := redislock.Obtain(t.Context(), mock, key, ttl, &redislock.Options{MaxWait: ttl})
	assert.Equal(t, errWork, err)
}

// A type of the user puts "redis: " before each refusal, as go-redis does before its own errors. It
// has no pool to ask for closed connections, and gets the usual retries.
func TestClients_refusalLooksLikeAClosedConnection(t *testing.T) {
	t.Parallel()
	attempts := 0
	obtain(t, scripter{answer: func(context.Context, string) (any, error) {
		attempts++
		if attempts <= 2 {
			return nil, fmt.Errorf("redis: %w", redistest.Refusal("LOADING"))
		}
		return int64(1), nil
	}}, nil)
}
