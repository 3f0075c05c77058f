// Locks while Redis answers, but some connections to it do not.

package api_test

import (
	"context"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// From v9.23 on, go-redis has one pool for pipelines, and another for single commands. These hooks
// stand for a fault of one of them.
type (
	onlyPipelines struct{ redistest.Hook }
	onlyCommands  struct{ redistest.Hook }
)

func (onlyPipelines) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (onlyCommands) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// A watched lock is kept as long as one of the two pools works, on one server and on a quorum.
func TestTickWatchdog_onePoolFails(t *testing.T) {
	t.Parallel()
	silent := func(cmds []redis.Cmder, next func() error) error {
		if !strings.HasPrefix(cmds[0].Name(), "eval") {
			return next() // the handshake of a connection
		}
		time.Sleep(ttl / 6)
		return &net.OpError{Op: "read", Err: os.ErrDeadlineExceeded}
	}
	dialTimesOut := func([]redis.Cmder, func() error) error {
		time.Sleep(time.Second)
		return &net.OpError{Op: "dial", Err: context.DeadlineExceeded}
	}

	var failing atomic.Bool
	for name, fault := range map[string]redis.Hook{
		"the connections for commands are silent":  onlyCommands{redistest.While(&failing, silent)},
		"the connections for pipelines are silent": onlyPipelines{redistest.While(&failing, silent)},
		"the dials for pipelines time out":         onlyPipelines{redistest.While(&failing, dialTimesOut)},
	} {
		t.Run(name, func(t *testing.T) {
			inSimulatedTime(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
				failing.Store(false)
				for _, node := range nodes {
					node.AddHook(fault)
				}

				opt := &redislock.Options{Watchdog: redislock.NewTickWatchdog(0)}
				lock, err := locker.Obtain(t.Context(), key, ttl, opt)
				require.NoError(t, err)
				time.Sleep(time.Second) // until all nodes have answered
				failing.Store(true)

				time.Sleep(3 * ttl)
				assert.NoError(t, lock.Err())
			})
		})
	}
}

// An opaqueConn hides its socket, as TLS does. So go-redis cannot notice that it was closed.
type opaqueConn struct{ net.Conn }

// The server has closed far more idle connections than the client has retries. The next call
// succeeds all the same, without a wait for each of them.
func TestObtain_closedIdleConnections(t *testing.T) {
	t.Parallel()
	const idle = 30
	server := redistest.Start(t)
	rdb := server.Client(func(o *redis.Options) {
		o.PoolSize = idle
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return opaqueConn{conn}, err
		}
	})
	closeIdle := func() {
		var conns []*redis.Conn
		for range idle {
			conn := rdb.Conn()
			require.NoError(t, conn.Ping(t.Context()).Err())
			conns = append(conns, conn)
		}
		for _, conn := range conns {
			require.NoError(t, conn.Close()) // returns it to the pool
		}
		require.NoError(t, server.Client().ClientKillByFilter(t.Context(), "type", "normal").Err())
	}

	closeIdle()
	lock := obtain(t, rdb, nil)
	closeIdle()
	require.NoError(t, lock.Release(t.Context()))
	requireGone(t, rdb, key)
}

// If new connections are closed, too, Redis is in trouble. Then a call is sent only as often as
// go-redis would, even if the client has idle connections that it does not use up.
func TestObtain_allConnectionsAreClosed(t *testing.T) {
	t.Parallel()
	rdb := redistest.Client(t, redistest.Embedded(t).Addr())
	warmUp(t, rdb, nil)
	var sent atomic.Int32
	rdb.AddHook(onlyCommands{func(cmds []redis.Cmder, _ func() error) error {
		// The clean-up in the background sends other commands.
		if name := redistest.CommandName(cmds[0]); name == "set" || name == "obtain" {
			sent.Add(1)
		}
		return net.ErrClosed
	}})

	_, err := redislock.Obtain(t.Context(), rdb, key, ttl, nil)
	require.ErrorIs(t, err, net.ErrClosed)
	assert.Greater(t, int(sent.Load()), rdb.Options().MaxRetries)
	assert.LessOrEqual(t, int(sent.Load()), 2+rdb.Options().MaxRetries, "once more for the idle connection")
}
