// Helpers that receive what the library reports: logs, operations and counters.

package api_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
)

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

// A countingObserver is an Observer that counts operations. It does for the locks of a Client what
// GetStats does for those of the process.
type countingObserver struct {
	mu    sync.Mutex
	ends  map[string]int // by name and result, such as "obtain success"
	kinds map[string]int // by name and kind, such as "obtain exclusive"
}

func (c *countingObserver) Begin(
	ctx context.Context, op redislock.Operation,
) (context.Context, func(redislock.Outcome)) {
	c.count(&c.kinds, op.Name+" "+op.Kind)
	return ctx, func(outcome redislock.Outcome) { c.count(&c.ends, op.Name+" "+outcome.Result) }
}

func (c *countingObserver) count(counts *map[string]int, what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if *counts == nil {
		*counts = make(map[string]int)
	}
	(*counts)[what]++
}

// require requires that operations have ended like this since the last call, and that no others
// have.
func (c *countingObserver) require(t testing.TB, want map[string]int) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	require.Equal(t, want, c.ends)
	c.ends = nil
}

// An observerFunc is an Observer that is called with each operation that ends.
type observerFunc func(op redislock.Operation, outcome redislock.Outcome)

func (o observerFunc) Begin(ctx context.Context, op redislock.Operation) (context.Context, func(redislock.Outcome)) {
	return ctx, func(outcome redislock.Outcome) { o(op, outcome) }
}

// A recordingObserver is an Observer that records what it is notified of.
type recordingObserver struct {
	mu     sync.Mutex
	lines  []string
	waited []time.Duration // for each obtain
}

func (d *recordingObserver) Begin(
	ctx context.Context, op redislock.Operation,
) (context.Context, func(redislock.Outcome)) {
	d.record("%s %v %v in %v", op.Name, op.Keys, op.TTL, operation(ctx))
	return context.WithValue(ctx, operationKey{}, op.Name), func(outcome redislock.Outcome) {
		d.record("%s: %s %v", op.Name, outcome.Result, outcome.Err)
		if op.Name == redislock.OpObtain {
			d.mu.Lock()
			defer d.mu.Unlock()
			d.waited = append(d.waited, outcome.Waited)
		}
	}
}

func (d *recordingObserver) record(format string, args ...any) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lines = append(d.lines, fmt.Sprintf(format, args...))
}

// read returns what was recorded since the last call.
func (d *recordingObserver) read() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	lines := d.lines
	d.lines = nil
	return lines
}

type operationKey struct{}

// operation returns the name of the operation to which a context belongs, according to a
// recordingObserver.
func operation(ctx context.Context) any { return ctx.Value(operationKey{}) }

// statsDuring returns by how much the counters have grown while f ran.
func statsDuring(f func()) redislock.Stats {
	before := redislock.GetStats()
	f()
	grown := redislock.GetStats()
	subtract(reflect.ValueOf(&grown).Elem(), reflect.ValueOf(before))
	return grown
}

// subtract subtracts the counter b from a or, if they are structs, each of their counters.
func subtract(a, b reflect.Value) {
	if a.CanInt() {
		a.SetInt(a.Int() - b.Int())
		return
	}
	for i := range a.NumField() {
		subtract(a.Field(i), b.Field(i))
	}
}
