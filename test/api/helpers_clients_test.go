// Helpers that stand in for a Redis client, or change what it sends and receives.

package api_test

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"

	"github.com/bsm/redislock/internal/redistest"
)

// A scripter is a test double of a Redis client. It answers every script by a function, which gets
// the name of the script, such as "obtain", "refresh" or "release".
type scripter struct {
	redis.Scripter
	answer func(ctx context.Context, script string) (any, error)
}

func (s scripter) EvalSha(ctx context.Context, digest string, _ []string, _ ...any) *redis.Cmd {
	return redis.NewCmdResult(s.answer(ctx, redistest.ScriptName(digest)))
}

// answering returns a test double that always gives the same answer: 1 means yes, and 0 no.
func answering(answer int64) scripter {
	return scripter{answer: func(context.Context, string) (any, error) { return answer, nil }}
}

// withoutRetries makes a client send and dial only once.
func withoutRetries(o *redis.Options) {
	o.MaxRetries = -1
	o.DialerRetries = 1
}

// mayHang returns another client of a simulated server, which honors deadlines. While hangs is set,
// commands reach the server, but their replies are lost.
func mayHang(t testing.TB, rdb *redis.Client, hangs *atomic.Bool) *redis.Client {
	t.Helper()
	return redistest.Another(t, rdb, func(o *redis.Options) {
		dial := o.Dialer
		o.ContextTimeoutEnabled = true
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			return deafConn{conn, hangs}, err
		}
	})
}

type deafConn struct {
	net.Conn
	deaf *atomic.Bool
}

func (c deafConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if err != nil || !c.deaf.Load() {
			return n, err
		}
	}
}

// A prefixingClient is a type of client that adds a prefix to the keys of scripts.
type prefixingClient struct{ redistest.Commands }

func (p prefixingClient) EvalSha(ctx context.Context, digest string, keys []string, args ...any) *redis.Cmd {
	return p.Commands.EvalSha(ctx, digest, prefixed(keys), args...)
}

func (p prefixingClient) Eval(ctx context.Context, script string, keys []string, args ...any) *redis.Cmd {
	return p.Commands.Eval(ctx, script, prefixed(keys), args...)
}

func prefixed(keys []string) (names []string) {
	for _, key := range keys {
		names = append(names, "my-"+key)
	}
	return names
}

// waitsForAConnection returns another client of a simulated server. It opens a connection for each
// command, which takes a moment.
func waitsForAConnection(t *testing.T, rdb *redis.Client, changes ...func(*redis.Options)) *redis.Client {
	t.Helper()
	return redistest.Another(t, rdb, append([]func(*redis.Options){func(o *redis.Options) {
		dial := o.Dialer
		o.ContextTimeoutEnabled = true
		o.ConnMaxIdleTime = time.Millisecond
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			time.Sleep(200 * time.Millisecond)
			return dial(ctx, network, addr)
		}
	}}, changes...)...)
}

// openConnections gives a distant client n idle connections.
func openConnections(t testing.TB, rdb *redis.Client, n int) {
	var pings sync.WaitGroup
	for range n {
		pings.Go(func() { assert.NoError(t, rdb.Ping(t.Context()).Err()) })
	}
	pings.Wait()
}

// loseFirst returns a hook by which the first commands are lost. The client notices that after
// three seconds.
func loseFirst(n int32) redistest.Hook {
	var sent atomic.Int32
	return func(_ []redis.Cmder, next func() error) error {
		if sent.Add(1) > n {
			return next()
		}
		time.Sleep(3 * time.Second)
		return io.EOF
	}
}

// recordCommands returns a function that returns the names of the commands that a client has sent
// since its last call.
func recordCommands(rdb *redis.Client) (sent func() []string) {
	var mu sync.Mutex
	var names []string
	rdb.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
		mu.Lock()
		for _, cmd := range cmds {
			names = append(names, redistest.CommandName(cmd))
		}
		mu.Unlock()
		return next()
	}))
	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		last := names
		names = nil
		return last
	}
}
