package redislocktest_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/schedule"
	"github.com/bsm/redislock/redislocktest"
)

// A printer is the logger of go-redis. It prints each line, and records that there was one.
type printer struct{ used atomic.Bool }

func (p *printer) Printf(_ context.Context, format string, args ...any) {
	p.used.Store(true)
	fmt.Printf("go-redis has printed: "+format+"\n", args...)
}

// The tests fail together if go-redis prints anything, or if they leave a goroutine behind.
func TestMain(m *testing.M) {
	var log printer
	redis.SetLogger(&log)
	code := redistest.Main(m)
	if log.used.Load() {
		code = 1
	}
	os.Exit(code)
}

// inBothTimes runs a test in real time and in simulated time.
func inBothTimes(t *testing.T, test func(t *testing.T, server *redislocktest.Server)) {
	t.Parallel()
	t.Run("real", func(t *testing.T) { test(t, redislocktest.NewServer(t)) })
	t.Run("simulated", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, redislocktest.NewServer(t)) })
	})
}

// The lock of a holder that has crashed is free when its TTL has passed, and not before.
func TestServer_ttlPasses(t *testing.T) {
	inBothTimes(t, func(t *testing.T, server *redislocktest.Server) {
		const ttl = 500 * time.Millisecond
		start := time.Now()
		_, err := redislock.Obtain(t.Context(), server.Client(), "key", ttl, nil)
		require.NoError(t, err)

		waiting := &redislock.Options{MaxWait: time.Minute}
		_, err = redislock.Obtain(t.Context(), server.Client(), "key", time.Minute, waiting)
		require.NoError(t, err)
		assert.GreaterOrEqual(t, time.Since(start), ttl)
	})
}

// Time that has passed before a key was set does not count against its TTL, even if many commands
// arrive together.
func TestServer_newKeysHaveTheirWholeTTL(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client := redislocktest.NewServer(t).Client()
		for range 100 {
			time.Sleep(time.Hour)
			var callers sync.WaitGroup
			for i := range 10 {
				callers.Go(func() { client.Set(t.Context(), fmt.Sprint(i), "value", time.Minute) })
			}
			callers.Wait()
			require.EqualValues(t, 10, client.DBSize(t.Context()).Val())
		}
	})
}

// Each kind of lock is kept by a watchdog, refuses a writer, and ends when it is lost.
func TestServer_kindsOfLocks(t *testing.T) {
	for name, opt := range map[string]redislock.Options{
		"plain":     {},
		"queue":     {RetryStrategy: redislock.FairQueue()},
		"reader":    {Shared: true},
		"semaphore": {Limit: 3, RetryStrategy: redislock.FairQueue()},
		"fenced":    {FenceKey: "fence"},
		"token":     {Token: "worker-1/"},
		"replicas":  {MinReplicas: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				server := redislocktest.NewServer(t)
				opt.Watchdog = redislock.NewTickWatchdog(0)
				lock, err := redislock.Obtain(t.Context(), server.Client(), "key", 15*time.Second, &opt)
				require.NoError(t, err)

				time.Sleep(time.Minute)
				_, err = redislock.Obtain(t.Context(), server.Client(), "key", time.Minute, nil)
				require.ErrorIs(t, err, redislock.ErrNotObtained)
				require.NoError(t, lock.Err())

				server.Lose("key")
				time.Sleep(5 * time.Second)
				synctest.Wait()
				assert.ErrorContains(t, lock.Err(), "its key is gone")
			})
		})
	}
}

// If the lock of a leader is lost, the candidate that waits takes over.
func TestServer_Lose_withAWaiter(t *testing.T) {
	inBothTimes(t, func(t *testing.T, server *redislocktest.Server) {
		_, err := redislock.Obtain(t.Context(), server.Client(), "leader", time.Hour, nil)
		require.NoError(t, err)
		election := redislock.NewElection(redislock.New(server.Client()), "leader", time.Minute, nil)
		go func() {
			<-election.Decided()
			server.Lose("leader")
		}()

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		assert.NoError(t, election.Run(ctx, func(context.Context) error { return nil }))
	})
}

// Lose keeps the fencing numbers. FlushAll acts like a restart without data, which resets them.
func TestServer_restart(t *testing.T) {
	inBothTimes(t, func(t *testing.T, server *redislocktest.Server) {
		obtain := func() *redislock.Lock {
			lock, err := redislock.Obtain(t.Context(), server.Client(), "key", time.Hour,
				&redislock.Options{FenceKey: "fence"})
			require.NoError(t, err)
			return lock
		}
		obtain()
		server.Lose("key")
		before := obtain()
		assert.EqualValues(t, 2, before.FenceToken())

		require.NoError(t, server.Client().FlushAll(t.Context()).Err())
		assert.EqualValues(t, 1, obtain().FenceToken())
		assert.ErrorIs(t, before.Refresh(t.Context(), time.Hour, nil), redislock.ErrNotObtained)
	})
}

// A holder whose client is closed acts as if it had crashed. Its lock is neither refreshed nor
// released, so others wait for the TTL.
func TestServer_crashedHolder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		crashing := server.Client()
		watched := &redislock.Options{Watchdog: redislock.NewTickWatchdog(0)}
		lock, err := redislock.Obtain(t.Context(), crashing, "key", 15*time.Second, watched)
		require.NoError(t, err)
		require.NoError(t, crashing.Close())
		crashed := time.Now()
		time.AfterFunc(10*time.Second, func() { _ = lock.Release(context.Background()) })

		waiting := &redislock.Options{RetryStrategy: redislock.FairQueue(), MaxWait: time.Minute}
		_, err = redislock.Obtain(t.Context(), server.Client(), "key", time.Minute, waiting)
		require.NoError(t, err)
		assert.WithinRange(t, time.Now(), crashed.Add(15*time.Second), crashed.Add(16*time.Second))
	})
}

// A recordingTest is a test that records what it logs.
type recordingTest struct {
	testing.TB
	log strings.Builder
}

func (r *recordingTest) Logf(format string, args ...any) { fmt.Fprintf(&r.log, format, args...) }

// If Lose finds no lock, for example because the prefix is missing, the log of the test says so.
func TestServer_Lose_wrongKey(t *testing.T) {
	t.Parallel()
	test := &recordingTest{TB: t}
	server := redislocktest.NewServer(test)
	_, err := redislock.New(server.Client()).WithPrefix("billing:").Obtain(t.Context(), "key", time.Minute, nil)
	require.NoError(t, err)

	server.Lose("key")
	assert.Equal(t, `redislocktest: Lose found no lock "key"; the keys are ["billing:key"]`, test.log.String())
}

// During an outage, calls fail as on a network, with old connections and new ones. The data stays.
func TestServer_Down(t *testing.T) {
	inBothTimes(t, func(t *testing.T, server *redislocktest.Server) {
		lock, err := redislock.Obtain(t.Context(), server.Client(), "key", time.Hour, nil)
		require.NoError(t, err)

		server.Down()
		_, err = lock.TTL(t.Context())
		assert.ErrorAs(t, err, new(net.Error))
		_, err = redislock.Obtain(t.Context(), server.Client(), "another", time.Hour, nil)
		assert.ErrorIs(t, err, syscall.ECONNREFUSED)

		server.Up()
		assert.NoError(t, lock.Release(t.Context()))
	})
}

// A try during an outage has not arrived, so the library has nothing to clean up after it. The
// clean-ups for all tries of a quorum would take minutes of real time.
func TestServer_Down_leavesNothingToCleanUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		unused := server.Client()
		connected := server.Client()
		require.NoError(t, connected.Ping(t.Context()).Err())

		server.Down()
		for _, client := range []*redis.Client{unused, connected} {
			_, err := redislock.Obtain(t.Context(), client, "key", time.Minute, nil)
			require.Error(t, err)
			assert.Zero(t, schedule.Tasks(client))
		}
	})
}

// After an outage, the first command succeeds, however many connections were idle.
func TestServer_Up(t *testing.T) {
	inBothTimes(t, func(t *testing.T, server *redislocktest.Server) {
		client := server.Client()
		var conns []*redis.Conn
		for range 20 {
			conn := client.Conn()
			require.NoError(t, conn.Ping(t.Context()).Err())
			conns = append(conns, conn)
		}
		for _, conn := range conns {
			require.NoError(t, conn.Close()) // returns it to the pool
		}

		server.Down()
		server.Up()
		assert.NoError(t, client.Ping(t.Context()).Err())
	})
}

// Simulated time goes on while the subscription of a waiter tries to reconnect.
func TestServer_Down_withAWaiter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		server := redislocktest.NewServer(t)
		_, err := redislock.Obtain(t.Context(), server.Client(), "key", time.Minute, nil)
		require.NoError(t, err)
		time.AfterFunc(5*time.Second, server.Down)
		time.AfterFunc(2*time.Minute, server.Up)

		start := time.Now()
		waiting := &redislock.Options{RetryStrategy: redislock.FairQueue(), MaxWait: time.Hour}
		_, err = redislock.Obtain(t.Context(), server.Client(), "key", time.Minute, waiting)
		require.NoError(t, err)
		assert.WithinRange(t, time.Now(), start.Add(2*time.Minute), start.Add(2*time.Minute+2*time.Second))
	})
}

// The server is no Cluster. The library asks for the slots if its client is an AutoPipeliner.
func TestServer_isNoCluster(t *testing.T) {
	t.Parallel()
	err := redislocktest.NewServer(t).Client().Do(t.Context(), "cluster", "slots").Err()
	assert.ErrorContains(t, err, "cluster support disabled")
}

// The refreshes of many locks leave in a pipeline that is longer than the buffers of both sides.
func TestServer_longPipeline(t *testing.T) {
	inBothTimes(t, func(t *testing.T, server *redislocktest.Server) {
		_, err := server.Client().Pipelined(t.Context(), func(pipe redis.Pipeliner) error {
			for range 500 {
				pipe.Echo(t.Context(), strings.Repeat("x", 1000))
			}
			return nil
		})
		assert.NoError(t, err)
	})
}

// A test may end while a lock is held and a caller waits, also during an outage. A bubble would
// panic if a goroutine were left, and TestMain finds those in real time.
func TestServer_endsInTheMiddle(t *testing.T) {
	for name, down := range map[string]bool{"up": false, "down": true} {
		t.Run(name, func(t *testing.T) {
			inBothTimes(t, func(t *testing.T, server *redislocktest.Server) {
				client := server.Client()
				locker := redislock.New(client).WithOptions(&redislock.Options{
					Watchdog:      redislock.NewTickWatchdog(0),
					RetryStrategy: redislock.FairQueue(),
				})
				_, err := locker.Obtain(t.Context(), "key", time.Hour, nil)
				require.NoError(t, err)
				go locker.Obtain(context.Background(), "key", time.Hour, nil)
				require.NoError(t, redistest.AwaitQueue(t.Context(), client, "key", 1))

				if down {
					server.Down()
				}
			})
		})
	}
}

// A bubble may end while work waits for the end of a long lock on a quorum, and while a caller
// sleeps between two tries.
func TestServer_endsWithLongWaits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clients []redislock.RedisClient
		for range 3 {
			clients = append(clients, redislocktest.NewServer(t).Client())
		}
		locker := redislock.NewQuorum(clients...)
		watched := &redislock.Options{Watchdog: redislock.NewTickWatchdog(0)}
		go locker.Do(context.Background(), "key", time.Hour, watched, func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		synctest.Wait()

		slow := &redislock.Options{RetryStrategy: redislock.LinearBackoff(10 * time.Minute)}
		go locker.Obtain(context.Background(), "key", time.Hour, slow)
		synctest.Wait()
	})
}
