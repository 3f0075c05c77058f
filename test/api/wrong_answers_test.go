// Clients and servers whose answers must not be believed.

package api_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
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

// A pipeline only collects commands. That is no yes, and no outage that a call could wait for.
func TestPipelineAsClient(t *testing.T) {
	t.Parallel()
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	for _, client := range []redislock.RedisClient{
		rdb.Pipeline(), rdb.TxPipeline(), struct{ redis.Cmdable }{rdb.Pipeline()},
	} {
		for _, opt := range []*redislock.Options{nil, fair(), {MaxWait: time.Hour}} {
			_, err := redislock.Obtain(t.Context(), client, key, ttl, opt)
			assert.ErrorContains(t, err, "is a pipeline")
		}
		assert.ErrorContains(t, redislock.New(client).ReleaseByToken(t.Context(), key, "token"), "is a pipeline")
	}
}

// withOwnSlots returns a client that divides the slots among ordinary servers.
func withOwnSlots(t *testing.T, servers ...*redistest.Server) *redis.ClusterClient {
	var slots []redis.ClusterSlot
	for i, server := range servers {
		each := 16384 / len(servers)
		nodes := []redis.ClusterNode{{Addr: server.Addr}}
		slots = append(slots, redis.ClusterSlot{Start: i * each, End: (i+1)*each - 1, Nodes: nodes})
	}
	client := redis.NewClusterClient(&redis.ClusterOptions{
		ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) { return slots, nil },
	})
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// Ordinary servers do not refuse keys that belong elsewhere, so the library does. "a" and "b" are
// in different halves of the slots.
func TestOwnClusterSlots(t *testing.T) {
	t.Parallel()
	servers := startNodes(t, 2)
	locker := redislock.New(withOwnSlots(t, servers...))

	_, err := locker.ObtainMulti(t.Context(), []string{"a", "b"}, ttl, &redislock.Options{MaxWait: time.Hour})
	assert.ErrorContains(t, err, `keys "a" and "b" are on different nodes`)
	_, err = locker.Obtain(t.Context(), "a", ttl, &redislock.Options{FenceKey: "b"})
	assert.ErrorContains(t, err, "{hash tag}")
	for _, server := range servers {
		requireGone(t, server.Client(), "a", "b")
	}

	_, err = locker.ObtainMulti(t.Context(), []string{"{a}1", "{a}2"}, ttl, nil)
	assert.NoError(t, err)
	_, err = redislock.ObtainMulti(t.Context(), withOwnSlots(t, servers[0]), []string{"a", "b"}, ttl, nil)
	assert.NoError(t, err, "one master has all slots, as behind Sentinels")
}

// A test double may embed a Cluster's client that is nil.
func TestOwnClusterSlots_nilClient(t *testing.T) {
	t.Parallel()
	assert.NotPanics(t, func() { redislock.New(struct{ *redis.ClusterClient }{}) })
}

// A server has become a replica, and has other data than its master. Each call that would get a no
// from it fails instead.
func TestReplica_formerMasterCannotSayNo(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	rdb := redistest.Start(t).Client(withoutRetries)
	locker := redislock.New(rdb)
	var locks []*redislock.Lock
	for key, opt := range map[string]*redislock.Options{
		"plain": nil, "fair": fair(), "shared": {Shared: true}, "kept": {HoldAtLeast: ttl},
	} {
		lock, err := locker.Obtain(ctx, key, ttl, opt)
		require.NoError(t, err)
		locks = append(locks, lock)
	}
	watched := obtain(t, rdb, nil)

	require.NoError(t, rdb.FlushAll(ctx).Err())
	require.NoError(t, rdb.Set(ctx, "taken", "by a former holder", ttl).Err())
	host, port, _ := strings.Cut(redistest.Refusing(t), ":")
	require.NoError(t, rdb.Do(ctx, "replicaof", host, port).Err())

	for _, lock := range locks {
		_, err := lock.TTL(ctx)
		assert.ErrorContains(t, err, "READONLY", lock.Key())
		_, err = locker.Inspect(ctx, lock.Key())
		assert.ErrorContains(t, err, "READONLY", lock.Key())
		assert.ErrorContains(t, lock.Refresh(ctx, ttl, nil), "READONLY", lock.Key())
		assert.ErrorContains(t, locker.ReleaseByToken(ctx, lock.Key(), lock.Token()), "READONLY", lock.Key())
		assert.ErrorContains(t, lock.Release(ctx), "READONLY", lock.Key())
	}
	for _, opt := range []*redislock.Options{{Token: "mine"}, {Limit: 2}} {
		_, err := locker.Obtain(ctx, "taken", ttl, opt)
		assert.ErrorContains(t, err, "READONLY")
	}

	brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	redislock.NewTickWatchdog(time.Millisecond).Start(brief, watched, ttl)
	assert.NoError(t, watched.Err())
}

// The write by which a script finds out that it runs on a master changes nothing.
func TestReplica_checkChangesNothing(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		require.NoError(t, rdb.Set(t.Context(), "data", "value", 0).Err())
		require.NoError(t, rdb.Set(t.Context(), key, "another holder", ttl).Err())
		for _, key := range []string{"data", key} {
			_, err := redislock.Obtain(t.Context(), rdb, key, time.Hour, &redislock.Options{Token: "mine"})
			assert.Equal(t, redislock.ErrNotObtained, err)
		}
		assert.EqualValues(t, -1, rdb.PTTL(t.Context(), "data").Val())
		requireTTL(t, rdb, key, ttl)
	})
}

// A candidate learns that the server will never run its script.
func TestElection_scriptIsRefusedForGood(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	refusal := server.Client().Eval(t.Context(), "return redis.call('client', 'id')", nil).Err()
	require.Error(t, refusal)
	rdb := server.Client()
	rdb.AddHook(redistest.Hook(func([]redis.Cmder, func() error) error { return refusal }))

	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	err := candidate(redislock.New(rdb), nil).Serve(ctx, func(context.Context) error { return nil })
	assert.ErrorIs(t, err, refusal)
}

// Pipelines hang while they open a connection, and other commands are answered. Watched locks are
// kept.
func TestTickWatchdog_pipelinesGetNoConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		rdb := redistest.Simulated(t)
		rdb.AddHook(pipelinesHang{})
		opt := &redislock.Options{Watchdog: redislock.NewTickWatchdog(0)}
		var locks []*redislock.Lock
		for i := range 100 {
			lock, err := redislock.Obtain(t.Context(), rdb, fmt.Sprint(i), 3*time.Second, opt)
			require.NoError(t, err)
			locks = append(locks, lock)
		}

		time.Sleep(10 * time.Second)
		for _, lock := range locks {
			require.NoError(t, lock.Release(t.Context()))
		}
	})
}

// pipelinesHang is a hook by which pipelines of scripts time out.
type pipelinesHang struct{ redistest.Hook }

func (pipelinesHang) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (pipelinesHang) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if !strings.HasPrefix(cmds[0].Name(), "eval") {
			return next(ctx, cmds)
		}
		time.Sleep(5 * time.Second) // a read does not heed a cancellation
		return os.ErrDeadlineExceeded
	}
}

// A hook panics whenever the library opens the connection of a subscription. The process lives, and
// the waiter polls.
func TestFairQueue_hookPanicsWhenItSubscribes(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	rdb := server.Client()
	var dials atomic.Int32
	rdb.AddHook(panickyDialer{dials: &dials})
	lock := obtain(t, server.Client(), fair())

	waiters := newWaiterGroup(t, server.Client(), key)
	waiters.join(t.Context(), redislock.New(subscribesElsewhere{server.Client(), rdb}), "next", fair())
	require.Eventually(t, func() bool { return dials.Load() > 3 }, patience, time.Millisecond)
	waiters.requireServed(lock, "next")
}

// subscribesElsewhere is a client whose subscriptions are those of another one.
type subscribesElsewhere struct {
	*redis.Client
	other *redis.Client
}

func (s subscribesElsewhere) Subscribe(ctx context.Context, channels ...string) *redis.PubSub {
	return s.other.Subscribe(ctx, channels...)
}

// A panickyDialer is a hook that fails the first dial, and panics in all later ones.
type panickyDialer struct {
	redistest.Hook
	dials *atomic.Int32
}

func (p panickyDialer) DialHook(redis.DialHook) redis.DialHook {
	return func(context.Context, string, string) (net.Conn, error) {
		if p.dials.Add(1) == 1 {
			return nil, io.EOF
		}
		panic("no tenant in the context")
	}
}

// If a call fails long after its deadline, the error names the option that the client lacks.
func TestContextTimeoutEnabled_isNamed(t *testing.T) {
	t.Parallel()
	for _, enabled := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var hangs atomic.Bool
			rdb := redistest.Another(t, mayHang(t, redistest.Simulated(t), &hangs), func(o *redis.Options) {
				o.ContextTimeoutEnabled = enabled
			})
			lock := obtain(t, rdb, nil)
			hangs.Store(true)
			defer hangs.Store(false)

			for name, call := range map[string]func(ctx context.Context) error{
				"Obtain": func(ctx context.Context) error {
					_, err := lock.Obtain(ctx, "other", ttl, nil)
					return err
				},
				"FairQueue": func(ctx context.Context) error {
					_, err := lock.Obtain(ctx, "other", ttl, fair())
					return err
				},
				"ReleaseByToken": func(ctx context.Context) error { return lock.ReleaseByToken(ctx, "other", "token") },
			} {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				err := call(ctx)
				cancel()
				require.ErrorIs(t, err, context.DeadlineExceeded, name)
				assert.Equal(t, !enabled, strings.Contains(err.Error(), "ContextTimeoutEnabled"), "%s: %v", name, err)
			}
		})
	}
}

// Other code has left a connection within MULTI, so Redis replies QUEUED to every command. That is
// no yes, even if the client hides behind an interface.
func TestObtain_queuedIsNoYes(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		for _, hidden := range []bool{false, true} {
			single := redistest.Another(t, rdb, func(o *redis.Options) { o.PoolSize = 1 })
			var client redislock.RedisClient = single
			if hidden {
				client = struct{ redis.Scripter }{single}
			}
			warmUp(t, client, nil)
			lock := obtain(t, client, &redislock.Options{Token: "me"})
			require.NoError(t, single.Do(t.Context(), "multi").Err())

			_, err := redislock.Obtain(t.Context(), client, key, ttl, &redislock.Options{Token: "you"})
			assert.ErrorContains(t, err, "QUEUED")
			assert.ErrorContains(t, lock.Refresh(t.Context(), time.Hour, nil), "QUEUED")
			assert.ErrorContains(t, lock.Release(t.Context()), "QUEUED")
			require.NoError(t, rdb.Del(t.Context(), key).Err())
		}
	})
}

// Only from a test double does any other reply mean yes.
func TestObtain_unknownReply(t *testing.T) {
	t.Parallel()
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	require.NoError(t, rdb.Ping(t.Context()).Err())
	rdb.AddHook(redistest.Hook(func(cmds []redis.Cmder, _ func() error) error {
		cmds[0].(interface{ SetVal(any) }).SetVal("PONG")
		return nil
	}))
	_, err := redislock.Obtain(t.Context(), rdb, key, ttl, &redislock.Options{Token: "me"})
	assert.ErrorContains(t, err, "PONG")

	obtain(t, scripter{answer: func(context.Context, string) (any, error) { return "PONG", nil }}, nil)
}
