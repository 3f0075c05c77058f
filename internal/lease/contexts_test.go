package lease

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type row struct{}

// uncomparable is a context that cannot be the key of a map.
type uncomparable struct {
	context.Context
	_ []int
}

// A context of the lease has the values and the deadline of its parent. It ends with either of them
// and has the same cause, and so have all contexts that are made from it.
func TestContext(t *testing.T) {
	end := func(f func(*Lease)) func(*Lease, context.CancelCauseFunc) {
		return func(l *Lease, _ context.CancelCauseFunc) { f(l) }
	}
	asIs := func(ctx context.Context) context.Context { return ctx }
	for name, test := range map[string]struct {
		parent func(context.Context) context.Context
		end    func(l *Lease, cancelParent context.CancelCauseFunc)
		want   error
	}{
		"released":                {asIs, end(func(l *Lease) { l.BeginRelease() }), ErrReleased},
		"lost":                    {asIs, end((*Lease).Lose), ErrGone},
		"a parent without an end": {context.WithoutCancel, end((*Lease).Lose), ErrGone},
		"an uncomparable parent": {
			func(ctx context.Context) context.Context { return uncomparable{ctx, nil} }, end((*Lease).Lose), ErrGone,
		},
		"the parent has ended": {
			asIs, func(_ *Lease, cancel context.CancelCauseFunc) { cancel(errSilent) }, errSilent,
		},
	} {
		t.Run(name, func(t *testing.T) {
			type key struct{}
			var l Lease
			l.Start(&listener{}, time.Now(), time.Minute)
			parent, cancelParent := context.WithCancelCause(context.WithValue(t.Context(), key{}, "value"))
			defer cancelParent(nil)
			ctx := l.Context(test.parent(parent))
			child, cancel := context.WithCancel(context.WithValue(ctx, row{}, 1))
			defer cancel()
			assert.Equal(t, "value", child.Value(key{}))
			require.NoError(t, ctx.Err())
			test.end(&l, cancelParent)
			for name, ctx := range map[string]context.Context{"the context": ctx, "its child": child} {
				assert.Equal(t, context.Canceled, ctx.Err(), name)
				assert.Equal(t, test.want, context.Cause(ctx), name)
				assert.True(t, isClosed(ctx.Done()), name)
			}
			assert.NoError(t, context.WithoutCancel(ctx).Err())
		})
	}

	limited, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	want, _ := limited.Deadline()
	var l Lease
	l.Start(&listener{}, time.Now(), time.Minute)
	got, _ := l.Context(limited).Deadline()
	assert.Equal(t, want, got)
}

// Two requests use one lock, and each asks for several contexts. Each context has the values of its
// own parent, and ends with its own request or with the lease.
func TestContext_severalParents(t *testing.T) {
	var l Lease
	l.Start(&listener{}, time.Now(), time.Hour)
	first, cancelFirst := context.WithCancel(t.Context())
	second, cancelSecond := context.WithCancel(t.Context())
	defer cancelSecond()

	ofFirst := l.Context(first)
	var ofSecond []context.Context
	for i := range 3 {
		ofSecond = append(ofSecond, l.Context(context.WithValue(second, row{}, i)))
	}

	cancelFirst()
	assert.Error(t, ofFirst.Err())
	for i, ctx := range ofSecond {
		assert.NoError(t, ctx.Err(), "another request has ended the work")
		assert.Equal(t, i, ctx.Value(row{}))
	}

	l.Lose()
	for _, ctx := range ofSecond {
		assert.Equal(t, ErrGone, context.Cause(ctx), "the work goes on without the lock")
	}
}

// Parents that have ended share one Done channel, but each keeps its own cause.
func TestContext_parentsHaveEnded(t *testing.T) {
	var l Lease
	l.Start(&listener{}, time.Now(), time.Hour)
	for _, cause := range []error{errSilent, context.DeadlineExceeded} {
		parent, cancel := context.WithCancelCause(t.Context())
		cancel(cause)
		assert.Equal(t, cause, context.Cause(l.Context(parent)))
	}
}

// A slowParent is a context of the user's own type. Canceling its child takes a second.
type slowParent struct {
	context.Context
	done chan struct{}
}

func (p slowParent) Done() <-chan struct{} { return p.done }

func (p slowParent) AfterFunc(func()) (stop func() bool) {
	return func() bool {
		time.Sleep(time.Second)
		return true
	}
}

// No release is sent before all contexts have ended, even if another goroutine is canceling them.
// Otherwise the work could go on beside that of the next holder.
func TestContext_beforeTheRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Lease
		l.Start(&listener{}, time.Now(), time.Minute)
		l.Context(slowParent{context.Background(), make(chan struct{})})
		work := l.Context(t.Context())
		go l.BeginRelease()
		synctest.Wait()

		l.BeginRelease()
		assert.Error(t, work.Err())
		<-l.Done()
	})
}

// All contexts have ended before Done is closed, however many there are.
func TestContext_beforeDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Lease
		l.Start(&listener{}, time.Now(), time.Minute)
		var all []context.Context
		for i := range 1000 {
			parent, cancel := context.WithCancel(context.WithValue(t.Context(), row{}, i))
			defer cancel()
			all = append(all, l.Context(parent))
		}

		<-l.Done()
		for i, ctx := range all {
			require.Error(t, ctx.Err())
			require.Equal(t, i, ctx.Value(row{}))
		}
	})
}

// An import asks for a context for each row, with a value or a deadline of its own. The lease does
// not keep them in memory.
func TestContext_forEachRow(t *testing.T) {
	var l Lease
	l.Start(&listener{}, time.Now(), time.Minute)
	parent, cancel := context.WithCancel(t.Context())
	defer cancel()
	for i := range 1000 {
		require.NoError(t, l.Context(parent).Err())
		require.NoError(t, l.Context(context.WithValue(parent, row{}, i)).Err())
		limited, cancel := context.WithTimeout(parent, time.Minute)
		require.NoError(t, l.Context(limited).Err())
		cancel()
	}
	assert.LessOrEqual(t, len(l.contexts.byDone), 20)
}

// Contexts that are asked for at the same time end together.
func TestContext_manyAtOnce(t *testing.T) {
	for range 100 {
		var l Lease
		l.Start(&listener{}, time.Now(), time.Minute)
		parent, cancel := context.WithCancel(t.Context())
		ctxs := make(chan context.Context, 4)
		for i := range cap(ctxs) {
			go func() { ctxs <- l.Context(context.WithValue(parent, row{}, fmt.Sprint(i))) }()
		}

		got := []context.Context{<-ctxs, <-ctxs}
		l.Lose()
		got = append(got, <-ctxs, <-ctxs)
		for _, ctx := range got {
			require.Error(t, ctx.Err())
			require.Equal(t, ErrGone, context.Cause(ctx))
		}
		cancel()
	}
}
