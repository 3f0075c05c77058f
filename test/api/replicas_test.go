// Locks that replicas must confirm, by Options.MinReplicas.

package api_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/lease"
	"github.com/bsm/redislock/internal/redistest"
)

// When a lock has been obtained or refreshed, the replicas have it already.
func TestMinReplicas(t *testing.T) {
	t.Parallel()
	replicated := redistest.StartReplicas(t)
	rdb := replicated.Master.Client()
	for name, opt := range map[string]redislock.Options{
		"plain":            {},
		"fenced":           {FenceKey: "fence", Token: "custom"},
		"queue":            {RetryStrategy: redislock.FairQueue()},
		"shared":           {Shared: true},
		"limited":          {Limit: 3},
		"shared in queue":  {Shared: true, RetryStrategy: redislock.FairQueue()},
		"limited in queue": {Limit: 3, RetryStrategy: redislock.FairQueue()},
	} {
		t.Run(name, func(t *testing.T) {
			opt.MinReplicas = 2
			require.NoError(t, rdb.ScriptFlush(t.Context()).Err())
			lock := obtain(t, rdb, &opt)
			for _, replica := range replicated.Replicas {
				requireHeldBy(t, replica.Client(), lock)
			}

			require.NoError(t, lock.Refresh(t.Context(), time.Hour, nil))
			for _, replica := range replicated.Replicas {
				requireTTL(t, replica.Client(), key, time.Hour+time.Millisecond) // scripts round up
			}
			require.NoError(t, lock.Release(t.Context()))
			awaitFree(t, rdb)
		})
	}
}

// If too few replicas confirm a lock, the call fails, and leaves nothing behind.
func TestMinReplicas_tooFew(t *testing.T) {
	t.Parallel()
	replicated := redistest.StartReplicas(t)
	rdb := replicated.Master.Client()
	for name, opt := range map[string]redislock.Options{
		"plain": {},
		// A replica may be restarting.
		"queue":   {RetryStrategy: redislock.FairQueue(), MaxWait: 3 * time.Second},
		"shared":  {Shared: true},
		"limited": {Limit: 3},
	} {
		t.Run(name, func(t *testing.T) {
			opt.MinReplicas = 3
			var tally countingObserver
			start := time.Now()
			_, err := redislock.New(rdb).WithObserver(&tally).Obtain(t.Context(), key, ttl, &opt)
			assert.ErrorContains(t, err, "2 of 3 replicas")
			assert.NotErrorIs(t, err, redislock.ErrNotObtained)
			assert.Less(t, time.Since(start), 10*time.Second)
			tally.require(t, map[string]int{"obtain error": 1})
			awaitNoKeys(t, rdb)
		})
	}
}

// The time for a confirmation is a part of the TTL, and ends with the context.
func TestMinReplicas_timeForAConfirmation(t *testing.T) {
	t.Parallel()
	rdb := redistest.Start(t).Client()
	_, err := redislock.Obtain(t.Context(), rdb, key, time.Second, &redislock.Options{MinReplicas: 1})
	assert.ErrorContains(t, err, "within 500ms")

	start := time.Now()
	for i := range 8 { // they would take a second each
		ctx, cancel := context.WithTimeout(t.Context(), 80*time.Millisecond)
		_, err = redislock.Obtain(ctx, rdb, fmt.Sprint("brief ", i), ttl, &redislock.Options{MinReplicas: 1})
		cancel()
		assert.Error(t, err)
		assert.NotErrorIs(t, err, redislock.ErrNotObtained)
	}
	assert.Less(t, time.Since(start), 6*time.Second)
}

// A refresh that replicas do not confirm does not count. The holder is notified of the loss,
// although the master still has the lock.
func TestMinReplicas_refresh(t *testing.T) {
	t.Parallel()
	replicated := redistest.StartReplicas(t)
	rdb := replicated.Master.Client()
	lock, err := redislock.Obtain(t.Context(), rdb, key, 6*time.Second, &redislock.Options{
		MinReplicas: 2,
		Watchdog:    redislock.NewTickWatchdog(100 * time.Millisecond),
	})
	require.NoError(t, err)
	awaitRefresh(t, lock)

	replicated.Replicas[0].Pause()
	defer replicated.Replicas[0].Resume()
	assert.ErrorContains(t, lock.Refresh(t.Context(), 6*time.Second, nil), "1 of 2 replicas")
	await(t, lock.Done())
	assert.EqualValues(t, 1, rdb.Exists(t.Context(), key).Val())
}

// While a replica is dead, refreshes that it must confirm block only a few connections. The program
// can use the others.
func TestMinReplicas_replicaIsDead(t *testing.T) {
	t.Parallel()
	replicated := redistest.StartReplicas(t)
	rdb := replicated.Master.Client(func(o *redis.Options) { o.PoolSize = 20 })
	opt := &redislock.Options{MinReplicas: 2, Watchdog: redislock.NewTickWatchdog(100 * time.Millisecond)}
	for i := range 300 {
		_, err := redislock.Obtain(t.Context(), rdb, fmt.Sprint(key, i), time.Minute, opt)
		require.NoError(t, err)
	}

	replicated.Replicas[0].Kill()
	most := 0
	for start := time.Now(); time.Since(start) < 3*time.Second; time.Sleep(10 * time.Millisecond) {
		info, err := rdb.Info(t.Context(), "clients").Result()
		require.NoError(t, err)
		_, blocked, _ := strings.Cut(info, "blocked_clients:")
		n, err := strconv.Atoi(blocked[:strings.IndexByte(blocked, '\r')])
		require.NoError(t, err)
		most = max(most, n)
	}
	assert.Positive(t, most, "they wait for the replica")
	assert.LessOrEqual(t, most, 8)
}

// The first thing that a process does is to obtain a lock that a replica must confirm, and the
// reply is lost. No caller has the lock, so it is soon free.
func TestMinReplicas_firstReplyIsLost(t *testing.T) {
	t.Parallel()
	replicated := redistest.StartReplicas(t)
	watcher := replicated.Master.Client()
	opt := &redislock.Options{MinReplicas: 1}
	warmUp(t, watcher, opt)

	var deaf atomic.Bool
	deaf.Store(true)
	rdb := replicated.Master.Client()
	rdb.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
		if err := next(); !deaf.Load() {
			return err
		}
		return io.EOF
	}))
	_, err := redislock.Obtain(t.Context(), rdb, key, time.Hour, opt)
	require.Error(t, err)
	deaf.Store(false)
	awaitFree(t, watcher)
}

// A waiter that is handed the lock has it confirmed before it returns. The TTL counts from this
// confirmation, and not from when the caller began to wait.
func TestMinReplicas_handover(t *testing.T) {
	t.Parallel()
	replicated := redistest.StartReplicas(t)
	rdb := replicated.Master.Client()
	opt := &redislock.Options{MinReplicas: 2, RetryStrategy: redislock.FairQueue()}
	lock := obtain(t, rdb, opt)
	waiters := newWaiterGroup(t, rdb, key)
	waiters.join(t.Context(), redislock.New(replicated.Master.Client()), "first", opt)
	waiters.join(t.Context(), redislock.New(rdb), "second", opt)
	waiters.awaitReachable(2)

	released := time.Now()
	require.NoError(t, lock.Release(t.Context()))
	first := waiters.next()
	require.NoError(t, first.err)
	assert.GreaterOrEqual(t, first.lock.ValidUntil().Sub(released), lease.Validity(ttl))
	for _, replica := range replicated.Replicas {
		requireHeldBy(t, replica.Client(), first.lock)
	}
	waiters.requireServed(first.lock, "second")
}

// Clients that cannot send WAIT over the connection of a lock are refused.
func TestMinReplicas_unsuitableClients(t *testing.T) {
	t.Parallel()
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	for name, client := range map[string]redislock.RedisClient{
		"struct { redis.Scripter }": struct{ redis.Scripter }{rdb},
		"api_test.prefixingClient":  prefixingClient{rdb},
	} {
		_, err := redislock.Obtain(t.Context(), client, key, ttl, &redislock.Options{MinReplicas: 1})
		assert.ErrorContains(t, err, "MinReplicas of 1 does not work with a "+name)
	}
	awaitNoKeys(t, rdb)
}

// On a Cluster, the node of the key and its replicas confirm a lock. The call follows a slot that
// moves.
func TestMinReplicas_cluster(t *testing.T) {
	t.Parallel()
	cluster := redistest.StartCluster(t, true)
	rdb := cluster.Client()
	// The client may take a while to know all nodes.
	require.NoError(t, rdb.Exists(t.Context(), key).Err())
	locker := redislock.New(rdb)
	one := &redislock.Options{MinReplicas: 1}
	var callers sync.WaitGroup
	for _, key := range []string{"a", "b", "c", "d", "e", "f"} {
		callers.Go(func() {
			lock, err := locker.Obtain(t.Context(), key, ttl, one)
			if !assert.NoError(t, err) {
				return
			}
			assert.NoError(t, lock.Refresh(t.Context(), ttl, nil))
			assert.NoError(t, lock.Release(t.Context()))
			_, err = locker.Obtain(t.Context(), key, ttl, &redislock.Options{MinReplicas: 2})
			assert.ErrorContains(t, err, "1 of 2 replicas")
			assert.Zero(t, rdb.Exists(t.Context(), key).Val())
		})
	}
	callers.Wait()

	// The client has not heard yet that the slot has moved.
	lock, err := locker.Obtain(t.Context(), key, ttl, one)
	require.NoError(t, err)
	i := cluster.MasterOf(key)
	cluster.Migrate(key, cluster.Masters[i], cluster.Masters[(i+1)%3])
	retry := &redislock.Options{RetryStrategy: redislock.LinearBackoff(10 * time.Millisecond)}
	require.NoError(t, lock.Refresh(t.Context(), ttl, retry))

	// While a slot moves, the old node names the new one for keys that it does not have.
	watched, err := locker.Obtain(t.Context(), "{"+key+"}watched", ttl, &redislock.Options{
		MinReplicas: 1,
		Watchdog:    redislock.NewTickWatchdog(100 * time.Millisecond),
	})
	require.NoError(t, err)
	from := cluster.Masters[(i+1)%3]
	to := cluster.Masters[i]
	cluster.BeginMigration(key, from, to)
	require.NoError(t, lock.Refresh(t.Context(), ttl, retry), "on the old node")
	cluster.MigrateKeys(key, from, to)
	require.NoError(t, lock.Refresh(t.Context(), ttl, retry), "on the new node")
	awaitRefresh(t, watched)
	other, err := locker.Obtain(t.Context(), "{"+key+"}", ttl, &redislock.Options{MinReplicas: 1, MaxWait: patience})
	require.NoError(t, err)
	cluster.EndMigration(key, from, to)
	for _, lock := range []*redislock.Lock{lock, other, watched} {
		require.NoError(t, lock.Refresh(t.Context(), ttl, retry))
		require.NoError(t, lock.Release(t.Context()))
	}

	t.Run("a client that hides the Cluster", func(t *testing.T) {
		hidden := redistest.AutoPipeliner(t, cluster.Client(), "AutoPipeline")
		_, err := redislock.Obtain(t.Context(), hidden, key, ttl, one)
		assert.ErrorContains(t, err, "*redis.ClusterClient")
		awaitFree(t, rdb)
	})
}

// A lock that all replicas have confirmed survives its master.
func TestMinReplicas_failover(t *testing.T) {
	t.Parallel()
	replicated := redistest.StartSentinel(t, 1)
	rdb := replicated.Client()
	lock := obtain(t, rdb, &redislock.Options{MinReplicas: 2})
	replicated.Master.Kill()
	require.Eventually(t, func() bool {
		return rdb.Set(t.Context(), "written", "after the failover", 0).Err() == nil
	}, ttl, 10*time.Millisecond)

	_, err := redislock.Obtain(t.Context(), rdb, key, ttl, nil)
	assert.Equal(t, redislock.ErrNotObtained, err)
	assert.Equal(t, lock.Token(), rdb.Get(t.Context(), key).Val())
	// One replica follows the new master, and the old master is gone.
	require.Eventually(t, func() bool {
		err := lock.Refresh(t.Context(), ttl, nil)
		return err != nil && strings.Contains(err.Error(), "1 of 2 replicas")
	}, ttl, 10*time.Millisecond)
	require.NoError(t, lock.Release(t.Context()))
}

// A watched lock survives a failover of a Cluster in the middle of its TTL, because the library
// makes the client look for the new master.
func TestMinReplicas_failoverWithinTheTTL(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	cluster := redistest.StartCluster(t, true)
	i := cluster.MasterOf("job")
	master := cluster.Masters[i]
	addReplica(t, cluster, master) // so that the new master has a replica, too

	rdb := cluster.Client()
	lock, err := redislock.Obtain(ctx, rdb, "job", 8*time.Second, &redislock.Options{
		MinReplicas: 1,
		Watchdog:    redislock.NewTickWatchdog(time.Second),
	})
	require.NoError(t, err)
	rdb.ReloadState(ctx) // as go-redis does every ten seconds
	awaitRefresh(t, lock)

	master.Kill()
	cluster.AwaitFailover(i)
	until := time.Now().Add(8 * time.Second)
	require.Eventually(t, func() bool { return lock.ValidUntil().After(until) || isClosed(lock.Done()) },
		patience, time.Millisecond)
	require.NoError(t, lock.Err())
	require.NoError(t, lock.Release(ctx))
}

// addReplica adds a replica of a master to a Cluster, which never takes over.
func addReplica(t *testing.T, cluster *redistest.Cluster, master *redistest.Server) {
	t.Helper()
	ctx := t.Context()
	replica := redistest.Start(t, "--cluster-enabled", "yes",
		"--cluster-node-timeout", "1000", "--cluster-replica-no-failover", "yes")
	id, err := master.Client().Do(ctx, "cluster", "myid").Text()
	require.NoError(t, err)
	host, port, err := net.SplitHostPort(master.Addr)
	require.NoError(t, err)
	require.NoError(t, replica.Client().ClusterMeet(ctx, host, port).Err())
	require.Eventually(t, func() bool { return replica.Client().ClusterReplicate(ctx, id).Err() == nil },
		patience, 50*time.Millisecond)
	require.Eventually(t, func() bool { return master.Client().Wait(ctx, 2, time.Second).Val() == 2 },
		patience, 50*time.Millisecond)

	_, port, err = net.SplitHostPort(replica.Addr)
	require.NoError(t, err)
	for _, node := range append(cluster.Masters, cluster.Replicas...) {
		rdb := node.Client()
		require.Eventually(t, func() bool { return strings.Contains(rdb.ClusterNodes(ctx).Val(), ":"+port+"@") },
			patience, 10*time.Millisecond, "each node knows it")
	}
}

// A custom token that holds the lock already keeps it if too few replicas confirm the next call.
func TestMinReplicas_customTokenIsLeftAlone(t *testing.T) {
	t.Parallel()
	rdb := redistest.Start(t).Client()
	lock := obtain(t, rdb, &redislock.Options{Token: "me"})
	for _, strategy := range []redislock.RetryStrategy{nil, redislock.LinearBackoff(time.Millisecond)} {
		_, err := redislock.Obtain(t.Context(), rdb, key, ttl, &redislock.Options{
			Token:         "me",
			MinReplicas:   1,
			RetryStrategy: strategy,
			MaxWait:       2 * time.Second,
		})
		require.ErrorContains(t, err, "0 of 1 replicas")
		requireStays(t, 300*time.Millisecond, func() bool { return rdb.Get(t.Context(), key).Val() == "me" })
	}
	require.NoError(t, lock.Release(t.Context()))
}

// The lock is lost between the command that takes it and its confirmation. The caller obtains it
// once more.
func TestMinReplicas_goneBeforeItIsConfirmed(t *testing.T) {
	t.Parallel()
	replicated := redistest.StartReplicas(t)
	rdb := replicated.Master.Client()
	other := replicated.Master.Client()
	var loses sync.Once
	rdb.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
		if redistest.CommandName(cmds[0]) == "hold" {
			loses.Do(func() { assert.EqualValues(t, 1, other.Del(t.Context(), key).Val()) })
		}
		return next()
	}))
	lock := obtain(t, rdb, &redislock.Options{MinReplicas: 2, RetryStrategy: redislock.FairQueue()})
	loses.Do(func() { assert.Fail(t, "the lock was not confirmed by a script of its own") })
	assert.Equal(t, lock.Token(), other.Get(t.Context(), key).Val())
	require.NoError(t, lock.Release(t.Context()))
}

// Where WAIT is forbidden, no replica can confirm a lock. So the lock is released, and the call
// fails at once, even if it could wait.
func TestMinReplicas_waitIsForbidden(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	admin := server.Client()
	server.SetUser("app", "on >secret ~* &* +@all -wait")
	rdb := server.Client(asApp)
	for _, strategy := range []redislock.RetryStrategy{nil, redislock.FairQueue()} {
		opt := &redislock.Options{MinReplicas: 1, RetryStrategy: strategy}
		_, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
		require.ErrorContains(t, err, "NOPERM")
		awaitFree(t, admin)
	}

	lock := obtain(t, admin, fair())
	waiters := newWaiterGroup(t, admin, key)
	opt := &redislock.Options{MinReplicas: 1, RetryStrategy: redislock.FairQueue()}
	waiters.join(t.Context(), redislock.New(rdb), "waiter", opt)
	require.NoError(t, lock.Release(t.Context()))
	require.ErrorContains(t, waiters.next().err, "NOPERM")
	awaitNoKeys(t, admin)
}
