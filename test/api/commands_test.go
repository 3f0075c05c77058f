// The commands that the library sends, and the permissions that they need.

package api_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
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

// An exclusive lock is taken by one plain command, whether Redis grants or refuses it. So is each
// further try. The release is another command: DELEX where the server knows it, and otherwise a
// script.
func TestCommands_exclusive(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		warmUp(t, rdb, nil)
		sent := recordCommands(rdb)
		lock := obtain(t, rdb, nil)
		assert.Equal(t, []string{"set"}, sent())

		opt := &redislock.Options{RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(time.Millisecond), 2)}
		_, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
		require.Equal(t, redislock.ErrNotObtained, err)
		assert.Equal(t, []string{"set", "set", "set"}, sent())

		require.NoError(t, lock.Release(t.Context()))
		release := sent()
		require.Len(t, release, 1)
		assert.Contains(t, []string{"release", "delex"}, release[0])
	})
}

// A lock that nobody else wants costs two commands, whatever its kind, also over a slow link.
func TestCommands_slowLink(t *testing.T) {
	for name, opt := range map[string]redislock.Options{
		"plain":   {},
		"queue":   {RetryStrategy: redislock.FairQueue()},
		"limited": {Limit: 3},
		"shared":  {Shared: true},
		"watched": {Watchdog: redislock.NewTickWatchdog(0)},
	} {
		for _, delay := range []time.Duration{0, 30 * time.Millisecond, 100 * time.Millisecond} {
			t.Run(fmt.Sprint(name, " ", delay), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					rdb := redistest.Simulated(t)
					warmUp(t, rdb, &opt)
					rdb.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
						time.Sleep(delay)
						defer time.Sleep(delay)
						return next()
					}))
					sent := recordCommands(rdb)
					for range 5 {
						require.NoError(t, obtain(t, rdb, &opt).Release(t.Context()))
					}
					time.Sleep(time.Minute) // for what would go on in the background
					assert.Len(t, sent(), 10)
				})
			})
		}
	}
}

// Data at the key of a lock keeps the lock taken, and is left alone.
func TestObtain_valueOfAnotherType(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		ctx := t.Context()
		lock := obtain(t, rdb, nil)
		require.NoError(t, rdb.Del(ctx, key).Err())
		require.NoError(t, rdb.RPush(ctx, key, "a", "b").Err())

		_, err := redislock.Obtain(ctx, rdb, key, ttl, nil)
		require.Equal(t, redislock.ErrNotObtained, err)
		for _, opt := range []*redislock.Options{{Token: "me"}, fair()} {
			_, err = redislock.Obtain(ctx, rdb, key, ttl, opt)
			require.ErrorContains(t, err, "WRONGTYPE")
			assert.NotErrorIs(t, err, redislock.ErrNotObtained)
		}
		_, err = redislock.ObtainMulti(ctx, rdb, []string{"free", key}, ttl, nil)
		require.ErrorContains(t, err, "WRONGTYPE")
		requireGone(t, rdb, "free", queueKey, waitersKey)

		left, err := lock.TTL(ctx)
		require.NoError(t, err)
		assert.Zero(t, left)
		require.Equal(t, redislock.ErrNotObtained, lock.Refresh(ctx, ttl, nil))
		require.Equal(t, redislock.ErrLockNotHeld, lock.Release(ctx))
		assert.Equal(t, []string{"a", "b"}, rdb.LRange(ctx, key, 0, -1).Val())
	})
}

// A test double gives the replies of upstream's scripts. The library understands them for each kind
// of lock.
func TestScripts_testDouble(t *testing.T) {
	for name, opt := range map[string]*redislock.Options{"plain": nil, "fenced": {FenceKey: "fence"}, "queue": fair()} {
		t.Run(name, func(t *testing.T) {
			var reply any
			var failure error
			rdb := scripter{answer: func(context.Context, string) (any, error) { return reply, failure }}

			reply = "OK"
			lock := obtain(t, rdb, opt)
			require.NoError(t, lock.Refresh(t.Context(), ttl, nil))
			reply = int64(1)
			require.NoError(t, lock.Release(t.Context()))

			reply = nil
			failure = redis.Nil
			if name != "queue" { // it would wait
				_, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
				assert.Equal(t, redislock.ErrNotObtained, err)
			}
			assert.Equal(t, redislock.ErrNotObtained, lock.Refresh(t.Context(), ttl, nil))
			assert.Equal(t, redislock.ErrLockNotHeld, lock.Release(t.Context()))
			left, err := lock.TTL(t.Context())
			require.NoError(t, err)
			assert.Zero(t, left)
		})
	}
}

// The server forgets its scripts before each call, as after a failover to a replica that has none.
func TestScripts_flushed(t *testing.T) {
	onBoth(t, func(t *testing.T, rdb *redis.Client) {
		kinds := maps.Clone(severalHolders)
		kinds["exclusive"] = redislock.Options{}
		kinds["queue"] = *fair()
		kinds["several keys"] = redislock.Options{}
		for name, opt := range kinds {
			keys := []string{key}
			if name == "several keys" {
				keys = append(keys, "other")
			}
			flush := func() { require.NoError(t, rdb.ScriptFlush(t.Context()).Err()) }
			flush()
			opt.Watchdog = redislock.NewTickWatchdog(10 * time.Millisecond)
			lock, err := redislock.ObtainMulti(t.Context(), rdb, keys, ttl, &opt)
			require.NoError(t, err, name)
			flush()
			require.NoError(t, lock.Refresh(t.Context(), ttl, nil), name)
			flush()
			_, err = lock.TTL(t.Context())
			require.NoError(t, err, name)
			flush()
			awaitRefresh(t, lock)
			flush()
			require.NoError(t, lock.Release(t.Context()), name)
			awaitNoKeys(t, rdb)
		}
	})
}

// A server without memory gives no lock. Those that are held can be refreshed and released.
func TestScripts_outOfMemory(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	rdb := redistest.Start(t).Client()
	lock := obtain(t, rdb, nil)
	require.NoError(t, rdb.ConfigSet(ctx, "maxmemory", "1").Err())

	_, err := redislock.Obtain(ctx, rdb, "other", ttl, nil)
	assert.True(t, redis.IsOOMError(err), "got %v", err)
	_, err = redislock.ObtainMulti(ctx, rdb, []string{"a", "b"}, ttl, &redislock.Options{FenceKey: "fence"})
	var reply redis.Error
	require.ErrorAs(t, err, &reply)
	assert.Regexp(t, "^"+redistest.ScriptError("OOM "), reply.Error())
	requireGone(t, rdb, "other", "a", "b", "fence")
	require.NoError(t, lock.Refresh(ctx, ttl, nil))
	require.NoError(t, lock.Release(ctx))
}

// An evaluator is a test double that may not know the scripts, and then gets their source.
type evaluator struct{ scripter }

func (e evaluator) Eval(ctx context.Context, script string, keys []string, args ...any) *redis.Cmd {
	return redis.NewCmdResult(e.answer(ctx, script))
}

// Whatever a server replies, a caller has the lock only if the server has granted it. No reply
// makes a call panic or hang.
func FuzzReplies(f *testing.F) {
	const kinds = 6
	for kind := range uint8(kinds) {
		f.Add(kind, int64(1), "OK")
		f.Add(kind, int64(-1), "9223372036854775807")
		f.Add(kind, int64(-1<<63), "WRONGTYPE not a string")
		f.Add(kind, int64(-1e15-1), "")
	}
	f.Fuzz(func(t *testing.T, kind uint8, n int64, text string) {
		var reply any
		var failure error
		granted := true
		switch kind % kinds {
		case 0:
			reply = n
			granted = n > 0
		case 1:
			reply = text
		case 2:
			reply = []any{n, text}
		case 3:
			reply = float64(n)
		case 4:
			failure = errors.New(text)
			granted = false
		case 5:
			failure = redis.Nil
			granted = false
		}

		var closed atomic.Bool
		defer closed.Store(true) // ends what goes on in the background
		for _, opt := range []*redislock.Options{nil, {FenceKey: "fence"}, fair(), {Token: "token", Metadata: text}} {
			ctx, cancel := context.WithCancel(t.Context())
			rdb := evaluator{scripter{answer: func(context.Context, string) (any, error) {
				cancel() // before the call waits
				if closed.Load() {
					return nil, redis.ErrClosed
				}
				return reply, failure
			}}}
			lock, err := redislock.Obtain(ctx, rdb, key, time.Minute, opt)
			require.Equal(t, err == nil, lock != nil)
			if lock == nil {
				continue
			}
			require.True(t, granted)
			_, _ = lock.TTL(t.Context())
			_ = lock.Refresh(t.Context(), time.Minute, nil)
			_ = lock.Release(t.Context())
		}
	})
}

// Keys, tokens and metadata may consist of any bytes.
func FuzzValues(f *testing.F) {
	rdb := redistest.Start(f).Client()
	f.Add("key", "token", "metadata")
	f.Add("{a}b}", "", "\x00\r\n 1:2 3")
	f.Add("{}", " ", "")
	f.Add("", "", "")
	f.Add("a:redislock:queue", "1", "{")
	f.Add("\xff", "\x00", "\xff\xfe")
	f.Fuzz(func(t *testing.T, key, token, metadata string) {
		ctx := t.Context()
		obtain := func(opt redislock.Options) *redislock.Lock {
			opt.Metadata = metadata
			lock, err := redislock.Obtain(ctx, rdb, key, time.Minute, &opt)
			require.NoError(t, err)
			require.Equal(t, key, lock.Key())
			require.Equal(t, metadata, lock.Metadata())
			if opt.Token != "" {
				require.Equal(t, opt.Token, lock.Token())
			}
			info, err := redislock.Inspect(ctx, rdb, key)
			require.NoError(t, err)
			require.Len(t, info.Holders, 1)
			require.Equal(t, lock.Token()+metadata, info.Holders[0].Value)
			return lock
		}

		require.NoError(t, rdb.FlushDB(ctx).Err())
		fence := key + "fence"
		for _, opt := range []redislock.Options{
			{Token: token}, {Token: token, FenceKey: fence}, {Limit: 2}, {Shared: true},
		} {
			lock := obtain(opt)
			_, err := redislock.Obtain(ctx, rdb, key, time.Minute, nil)
			require.Equal(t, redislock.ErrNotObtained, err)
			require.NoError(t, lock.Release(ctx))
		}
		for _, opt := range []redislock.Options{{}, {FenceKey: fence}, {Limit: 2}, {Shared: true}} {
			opt.RetryStrategy = redislock.FairQueue()
			lock := obtain(opt)
			waiters := newWaiterGroup(t, rdb, key)
			waiters.join(ctx, redislock.New(rdb), "waiter", &redislock.Options{
				Metadata:      metadata,
				RetryStrategy: redislock.FairQueue(),
			})
			require.NoError(t, lock.Release(ctx))
			next := waiters.next()
			require.NoError(t, next.err)
			require.Equal(t, metadata, next.lock.Metadata())
			require.NoError(t, next.lock.Release(ctx))
			require.LessOrEqual(t, rdb.DBSize(ctx).Val(), int64(1), "only the fencing counter is left")
		}
	})
}

// ofUpstream are the commands that upstream's scripts run. Users may have an ACL that permits only
// them.
const ofUpstream = "evalsha eval mget msetnx mset del pexpire pttl getrange "

// Exclusive locks need no other commands than upstream's. Otherwise, a rolling update would lock
// out the new processes.
func TestPermissions_exclusive(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	createUser(t, server, ofUpstream)
	admin := server.Client()
	locker := redislock.New(server.Client(asApp))
	for _, opt := range []redislock.Options{
		{},
		{Token: "token"},
		{HoldAtLeast: time.Millisecond},
		{Watchdog: redislock.NewTickWatchdog(10 * time.Millisecond)},
	} {
		for _, keys := range [][]string{{key}, {key, "lock 2"}} {
			lock, err := locker.ObtainMulti(t.Context(), keys, ttl, &opt)
			require.NoError(t, err)
			require.NoError(t, lock.Refresh(t.Context(), ttl, nil))
			left, err := lock.TTL(t.Context())
			require.NoError(t, err)
			require.Positive(t, left)
			if opt.Watchdog != nil {
				awaitRefresh(t, lock)
			}
			require.NoError(t, lock.Release(t.Context()))
			awaitNoKeys(t, admin) // the minimum hold has passed
		}
	}
}

// All other locks need no more commands than docs/operating.md names.
func TestPermissions_otherLocks(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	createUser(t, server, ofUpstream+"get set incr time incrby pexpireat hget hset hdel zadd zrem zscore "+
		"zcount zrange zrangebyscore zremrangebyscore pubsub publish subscribe ping")
	admin := server.Client()
	locker := redislock.New(server.Client(asApp))
	for i, opt := range []*redislock.Options{
		fair(),
		{Shared: true},
		{Limit: 2},
		{Limit: 2, RetryStrategy: redislock.FairQueue()},
		{FenceKey: "lock fence"},
		{FenceKey: "lock fence", Shared: true},
		{HoldAtLeast: time.Minute, Limit: 2},
	} {
		key := fmt.Sprint("lock ", i)
		lock, err := locker.Obtain(t.Context(), key, ttl, opt)
		require.NoError(t, err, key)
		require.NoError(t, lock.Refresh(t.Context(), ttl, nil), key)
		_, err = lock.TTL(t.Context())
		require.NoError(t, err, key)

		ctx, cancel := context.WithCancel(t.Context())
		waiters := newWaiterGroup(t, admin, key)
		waiters.join(ctx, locker, "waiter", fair())
		waiters.awaitReachable(1)
		cancel()
		require.ErrorIs(t, waiters.next().err, redislock.ErrNotObtained, key)

		require.NoError(t, lock.Release(t.Context()))
		_, err = locker.Inspect(t.Context(), key)
		require.NoError(t, err, key)
		// Frees a lock with a minimum hold.
		_ = locker.ReleaseByToken(t.Context(), key, lock.Token())
	}
	require.Eventually(t, func() bool {
		return slices.Equal(admin.Keys(t.Context(), "*").Val(), []string{"lock fence"})
	}, patience, time.Millisecond)
}

// On several nodes, go-redis runs commands of its own. docs/operating.md names them.
func TestPermissions_severalNodes(t *testing.T) {
	t.Parallel()
	requireLock := func(t *testing.T, rdb redislock.RedisClient) {
		t.Helper()
		lock := obtain(t, rdb, nil)
		require.NoError(t, lock.Refresh(t.Context(), ttl, nil))
		require.NoError(t, lock.Release(t.Context()))
	}

	t.Run("Ring", func(t *testing.T) {
		server := redistest.Start(t)
		createUser(t, server, ofUpstream+"ping")
		ring := redis.NewRing(&redis.RingOptions{
			Addrs:              map[string]string{"only": server.Addr},
			Username:           "app",
			Password:           "secret",
			DisableIdentity:    true,
			HeartbeatFrequency: 10 * time.Millisecond,
		})
		defer ring.Close()
		// A node counts as dead after three heartbeats that were refused.
		require.Eventually(t, func() bool { return server.Calls("ping") > 3 }, patience, 10*time.Millisecond)
		requireLock(t, ring)
	})

	t.Run("Cluster", func(t *testing.T) {
		cluster := redistest.StartCluster(t, false)
		for _, master := range cluster.Masters {
			createUser(t, master, ofUpstream+"cluster|slots asking")
		}
		rdb := cluster.Client(func(o *redis.ClusterOptions) {
			o.Username = "app"
			o.Password = "secret"
			o.DisableIdentity = true
		})
		requireLock(t, rdb)
		i := cluster.MasterOf(key)
		cluster.BeginMigration(key, cluster.Masters[i], cluster.Masters[(i+1)%3])
		requireLock(t, rdb)
	})
}

// A forbidden key says nothing about the commands. The next lock is taken by SET, as before.
func TestPermissions_oneKeyIsForbidden(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	createUser(t, server, ofUpstream+"set")
	rdb := server.Client(asApp)
	warmUp(t, rdb, nil)
	_, err := redislock.Obtain(t.Context(), rdb, "other", ttl, nil)
	require.ErrorContains(t, err, "NOPERM")
	require.Zero(t, server.Calls("set"))
	obtain(t, rdb, nil)
	require.Equal(t, 1, server.Calls("set"))
}

// Without scripts, no lock could be released. So none is taken, although SET is permitted.
func TestPermissions_scriptsAreForbidden(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	createUser(t, server, "set")
	_, err := redislock.Obtain(t.Context(), server.Client(asApp), key, ttl, nil)
	require.ErrorContains(t, err, "NOPERM")
	requireGone(t, server.Client(), key)
}
