// Package redislocktest provides a Redis for the tests of programs that use locks.
//
// The real library runs on it, so a test sees what its program does if a lock is taken, if it is
// lost, and if Redis is down:
//
//	server := redislocktest.NewServer(t)
//	locker := redislock.New(server.Client())
//	server.Lose("lock:report")
//	server.Down()
//	server.Up()
//
// The server is miniredis, inside the process of the test. It needs no installed Redis, and listens
// on no port.
package redislocktest

import (
	"context"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

// A Server is a single Redis on which TTLs pass by themselves. It is safe for concurrent use.
//
// It acts as if it had as many replicas as Options.MinReplicas asks for. For a quorum, start
// several servers.
type Server struct {
	t        testing.TB
	redis    *miniredis.Miniredis
	down     atomic.Bool
	commands commands // of all clients

	// mu guards the following fields. It is also held while TTLs are counted down.
	mu      sync.Mutex
	counted time.Time // until when TTLs have been counted down
	ended   bool      // the test has ended
	clients []*redis.Client
	conns   []net.Conn // the server's ends
}

// NewServer starts a server that ends with the test, even if locks are held or callers wait then.
//
// With testing/synctest, call NewServer inside of the bubble, and first. The server's cleanup lets
// a simulated day pass, so that locks expire and callers give up. Timers that were not stopped fire
// then, too. A worker runs for that day if the t.Cleanup that stops it was registered before
// NewServer.
//
// Commands take no simulated time. So a job whose HoldAtLeast equals its interval works in such a
// test, but misses every other run on a real Redis.
//
// Without synctest, a lock that is still held is lost after the test, so its Logger must not write
// to t.
func NewServer(t testing.TB) *Server {
	t.Helper()
	windDownAfter(t)
	s := &Server{t: t, redis: miniredis.NewMiniRedis(), counted: time.Now()}
	if err := s.redis.Start(); err != nil {
		t.Fatal("redislocktest:", err)
	}

	// This closes only the listener, without which miniredis does not start. Simulated time would
	// stand still while a goroutine waits for the network.
	s.redis.Server().Close()
	s.redis.Server().SetPreHook(intercept)
	t.Cleanup(s.end)
	return s
}

// intercept answers some commands in the place of miniredis, and reports whether it has done so.
func intercept(client *server.Peer, command string, args ...string) bool {
	switch {
	case command == "WAIT" && len(args) > 0:
		replicas, _ := strconv.Atoi(args[0])
		client.WriteInt(replicas)
	case command == "CLUSTER": // miniredis may panic, because it has no listener
		client.WriteError("ERR This instance has cluster support disabled")
	default:
		return false
	}
	return true
}

// Client returns a new client of the server, as another process would have. It is closed when the
// test ends.
func (s *Server) Client() *redis.Client {
	client := redis.NewClient(&redis.Options{
		Addr:                     "127.0.0.1:0", // is never dialed, but a name would be looked up
		Dialer:                   s.dial,
		ContextTimeoutEnabled:    true,
		DisableIdentity:          true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},

		// A caller that waits for a connection reuses a timer of go-redis, which may belong to the
		// bubble of another test.
		PoolSize: 1000,

		// A subscription holds a mutex while it repeats its handshake. If it slept meanwhile,
		// simulated time would stop for good.
		MinRetryBackoff: -1,
		MaxRetryBackoff: -1,
	})
	client.AddHook(&s.commands)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients = append(s.clients, client)
	return client
}

// Lose deletes one lock, and keeps its fencing counter. key must contain the prefix of the client,
// if that has one. On a quorum, call Lose for each server.
//
// The next caller or waiter gets the lock. Its holders learn of the loss at their next refresh, or
// when they release it.
func (s *Server) Lose(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.countDownLocked()
	if !s.redis.Del(key) && !s.ended {
		s.t.Logf("redislocktest: Lose found no lock %q; the keys are %q", key, s.redis.Keys())
	}
}

// Down begins an outage, in which all commands fail as if the connection were refused. The server
// keeps its data, and TTLs go on passing.
func (s *Server) Down() { s.down.Store(true) }

// Up ends an outage.
func (s *Server) Up() { s.down.Store(false) }

// dial returns a new connection. If the server is away, that is a closed one and not an error,
// because go-redis prints a line for each dial that fails.
func (s *Server) dial(context.Context, string, string) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	dialed, served := net.Pipe()
	if s.ended || s.down.Load() {
		_ = served.Close()
	} else {
		s.conns = append(s.conns, served)
		s.redis.Server().ServeConn(&serverConn{Conn: served, received: s.countDown})
	}
	return clientConn{dialed, &s.down}, nil
}

// countDown counts down all TTLs to the current time, which miniredis does not do by itself.
func (s *Server) countDown() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.countDownLocked()
}

// countDownLocked needs the mutex until it returns. Otherwise, another connection could set a key
// meanwhile, which would lose time that had passed before.
func (s *Server) countDownLocked() {
	if elapsed := time.Since(s.counted); elapsed > 0 {
		s.counted = s.counted.Add(elapsed)
		s.redis.FastForward(elapsed)
	}
}

// end closes the server and its clients.
func (s *Server) end() {
	s.mu.Lock()
	s.ended = true
	clients := s.clients
	for _, conn := range s.conns {
		_ = conn.Close()
	}
	s.mu.Unlock()

	s.commands.await()
	for _, client := range clients {
		_ = client.Close()
	}
	s.redis.Close()
}

// windDown is the simulated time that passes after a test, so that its locks expire and its callers
// give up.
const windDown = 24 * time.Hour

// windingDown has the contexts of the tests for which windDownAfter was called.
var windingDown sync.Map

// windDownAfter lets simulated time pass when all servers of a test have ended, because a bubble
// panics if it ends while a goroutine waits for a timer. It must precede the first of the servers.
func windDownAfter(t testing.TB) {
	now := time.Now()
	if now != now.Round(0) { // only simulated time has no monotonic reading, which Round removes
		return
	}

	test := t.Context()
	if _, known := windingDown.LoadOrStore(test, true); !known {
		t.Cleanup(func() {
			windingDown.Delete(test)
			time.Sleep(windDown)
		})
	}
}
