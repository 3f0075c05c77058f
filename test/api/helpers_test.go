// What the tests of several files share.

package api_test

import (
	"context"
	"errors"
	"flag"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/schedule"
)

// Most tests use one lock, and obtain it for a minute.
const (
	key = "lock"
	ttl = time.Minute
)

// patience is how long a test waits for an event, because the machine may be busy.
const patience = 20 * time.Second

var errWork = errors.New("the work has failed")

func TestMain(m *testing.M) {
	if addr := os.Getenv(waiterEnv); addr != "" {
		waitInThisProcess(addr)
		return
	}
	os.Exit(redistest.Main(m))
}

// obtain obtains the lock, and fails the test if it cannot.
func obtain(t testing.TB, rdb redislock.RedisClient, opt *redislock.Options) *redislock.Lock {
	t.Helper()
	lock, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
	require.NoError(t, err)
	return lock
}

// introduce obtains and releases the lock. From then on, the server knows the scripts, and the
// library knows the server, so it uses plain commands where it can.
func introduce(t testing.TB, rdb redislock.RedisClient, opt *redislock.Options) {
	t.Helper()
	require.NoError(t, obtain(t, rdb, opt).Release(t.Context()))
}

// onBoth runs a test on the embedded server and on a real one, beside other tests.
func onBoth(t *testing.T, test func(t *testing.T, rdb *redis.Client)) {
	t.Parallel()
	onBothInTurn(t, func(t *testing.T, rdb *redis.Client) {
		t.Parallel()
		test(t, rdb)
	})
}

// onBothInTurn is like onBoth, for a test that checks what all tests share, such as GetStats.
func onBothInTurn(t *testing.T, test func(t *testing.T, rdb *redis.Client)) {
	t.Run("embedded", func(t *testing.T) {
		test(t, redistest.Client(t, redistest.Embedded(t).Addr()))
	})
	t.Run("real", func(t *testing.T) {
		test(t, redistest.Start(t).Client())
	})
}

// inSimulatedTime runs a test in a bubble of testing/synctest, once with a single server and once
// with a quorum of three. nodes are clients of these servers.
func inSimulatedTime(t *testing.T, test func(t *testing.T, locker *redislock.Client, nodes []*redis.Client)) {
	t.Helper()
	for name, n := range map[string]int{"one": 1, "quorum": 3} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var nodes []*redis.Client
				var clients []redislock.RedisClient
				for range n {
					node := redistest.Simulated(t)
					nodes = append(nodes, node)
					clients = append(clients, node)
				}
				test(t, redislock.NewQuorum(clients...), nodes)
			})
		})
	}
}

// aloneEnv names the variable that makes the test binary a process of one test.
const aloneEnv = "REDISLOCK_TEST_ALONE"

// alone runs the test in a process of its own, beside the others, and reports whether this is that
// process. Use it for a test that takes long and checks what all tests of a process share, such as
// counters, goroutines and memory.
func alone(t *testing.T) bool {
	t.Helper()
	if os.Getenv(aloneEnv) == t.Name() {
		return true
	}
	t.Parallel()
	redistest.TakesLong(t)

	args := []string{"-test.run=^" + t.Name() + "$", "-test.v", "-test.timeout=5m"}
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") {
			args = append(args, "-"+f.Name+"="+f.Value.String())
		}
	})
	command := exec.CommandContext(t.Context(), os.Args[0], args...)
	command.Env = append(os.Environ(), aloneEnv+"="+t.Name())
	out, err := command.CombinedOutput()

	t.Logf("in a process of its own:\n%s", out)
	require.NoError(t, err)
	if strings.Contains(string(out), "--- SKIP: "+t.Name()+" ") {
		t.SkipNow()
	}
	require.Contains(t, string(out), "--- PASS: "+t.Name()+" ")
	return false
}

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

// once makes a client send and dial only once.
func once(o *redis.Options) {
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

// logTo returns a logger that writes lines of text.
func logTo(w io.Writer) *slog.Logger { return slog.New(slog.NewTextHandler(w, nil)) }

// logLines receives what a logger writes, line by line.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

// next returns the next line, and waits for it if necessary.
func (l logLines) next(t testing.TB) string {
	t.Helper()
	select {
	case line := <-l:
		return line
	case <-time.After(patience):
		require.FailNow(t, "nothing is logged")
		panic("unreachable")
	}
}

// A tally is an Observer that counts operations. It does for the locks of a Client what GetStats
// does for those of the process.
type tally struct {
	mu    sync.Mutex
	ends  map[string]int // by name and result, such as "obtain success"
	kinds map[string]int // by name and kind, such as "obtain exclusive"
}

func (c *tally) Begin(
	ctx context.Context, op redislock.Operation,
) (context.Context, func(redislock.Outcome)) {
	c.count(&c.kinds, op.Name+" "+op.Kind)
	return ctx, func(outcome redislock.Outcome) { c.count(&c.ends, op.Name+" "+outcome.Result) }
}

func (c *tally) count(counts *map[string]int, what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if *counts == nil {
		*counts = make(map[string]int)
	}
	(*counts)[what]++
}

// require requires that operations have ended like this since the last call, and that no others
// have.
func (c *tally) require(t testing.TB, want map[string]int) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	require.Equal(t, want, c.ends)
	c.ends = nil
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// await waits until done is closed.
func await(t testing.TB, done <-chan struct{}, message ...any) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(patience):
		require.FailNow(t, "not closed", message...)
	}
}

// awaitNoKeys waits until no lock and no queue is left on the server.
func awaitNoKeys(t testing.TB, rdb *redis.Client) {
	t.Helper()
	require.Eventually(t, func() bool {
		n, err := rdb.DBSize(t.Context()).Result()
		return err == nil && n == 0
	}, patience, time.Millisecond)
}

// awaitNoTasks waits until the library does nothing in the background for a client.
func awaitNoTasks(t testing.TB, rdb redislock.RedisClient) {
	t.Helper()
	require.Eventually(t, func() bool { return schedule.Tasks(rdb) == 0 }, patience, time.Millisecond)
}

// awaitCalls waits until the server has run a command more often than before.
func awaitCalls(t testing.TB, server *redistest.Server, command string, before int) {
	t.Helper()
	require.Eventually(t, func() bool { return server.Calls(command) > before }, patience, 5*time.Millisecond)
}

// requireTTL requires that a key lasts for want, or up to ten seconds less.
func requireTTL(t testing.TB, rdb *redis.Client, key string, want time.Duration) {
	t.Helper()
	got, err := rdb.PTTL(t.Context(), key).Result()
	require.NoError(t, err)
	require.LessOrEqual(t, got, want)
	require.Greater(t, got, want-10*time.Second)
}

func requireGone(t testing.TB, rdb *redis.Client, keys ...string) {
	t.Helper()
	n, err := rdb.Exists(t.Context(), keys...).Result()
	require.NoError(t, err)
	require.Zero(t, n, "keys left of %v", keys)
}

// requireStays requires that a condition holds for a while. It is for what must not happen, because
// no event shows that.
func requireStays(t testing.TB, duration time.Duration, holds func() bool) {
	t.Helper()
	for start := time.Now(); time.Since(start) < duration; time.Sleep(5 * time.Millisecond) {
		require.True(t, holds(), "not any more")
	}
}

// An observer is an Observer that is called with each operation that ends.
type observer func(op redislock.Operation, outcome redislock.Outcome)

func (o observer) Begin(ctx context.Context, op redislock.Operation) (context.Context, func(redislock.Outcome)) {
	return ctx, func(outcome redislock.Outcome) { o(op, outcome) }
}

// A customWatchdog is a watchdog of the user's own. Its functions may be nil.
type customWatchdog struct {
	start func(ctx context.Context, lock *redislock.Lock, ttl time.Duration)
	stop  func()
}

func (w *customWatchdog) Start(ctx context.Context, lock *redislock.Lock, ttl time.Duration) {
	if w.start != nil {
		w.start(ctx, lock, ttl)
	}
}

func (w *customWatchdog) Stop() {
	if w.stop != nil {
		w.stop()
	}
}
