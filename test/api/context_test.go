// FromContext. The end of a lock's context is tested in lock_test.go.

package api_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/redislocktest"
)

// A context has its lock however it was derived, and also after the end of either.
func TestFromContext(t *testing.T) {
	t.Parallel()
	lock := obtain(t, answering(1), nil)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	type name struct{}
	contexts := map[string]context.Context{
		"the first":            lock.Context(t.Context()),
		"of the same parent":   lock.Context(t.Context()),
		"derived":              context.WithValue(lock.Context(t.Context()), name{}, "value"),
		"detached":             context.WithoutCancel(lock.Context(t.Context())),
		"the parent had ended": lock.Context(ended),
	}
	require.NoError(t, lock.Release(t.Context()))
	contexts["after the release"] = lock.Context(t.Context())

	for name, ctx := range contexts {
		assert.Same(t, lock, redislock.FromContext(ctx), name)
	}
	assert.Nil(t, redislock.FromContext(t.Context()))
	assert.Nil(t, redislock.FromContext((*redislock.Lock)(nil).Context(t.Context())))
}

// In a nested Do, the context has the inner lock. A call that waits for the outer one is still
// found to wait for itself.
func TestFromContext_nested(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := make(logLines, 1)
		locker := redislock.New(redislocktest.NewServer(t).Client()).WithOptions(&redislock.Options{Logger: logTo(log)})

		err := locker.Do(t.Context(), "outer", ttl, nil, func(outer context.Context) error {
			return locker.Do(outer, "inner", ttl, nil, func(inner context.Context) error {
				assert.Equal(t, "outer", redislock.FromContext(outer).Key())
				assert.Equal(t, "inner", redislock.FromContext(inner).Key())
				_, err := locker.Obtain(inner, "outer", ttl, &redislock.Options{MaxWait: 5 * time.Second})
				return err
			})
		})
		assert.ErrorIs(t, err, redislock.ErrNotObtained)
		assert.Contains(t, log.next(t), `waits for the same lock, which is not reentrant" keys=[outer]`)
	})
}

// Each term of a leader has the next fencing token.
func TestFromContext_election(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		election := candidate(redislock.New(redislocktest.NewServer(t).Client()), &redislock.Options{FenceKey: "terms"})
		var terms []int64
		lead := func(ctx context.Context) error {
			terms = append(terms, redislock.FromContext(ctx).FenceToken())
			return nil
		}

		require.NoError(t, election.Run(t.Context(), lead))
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, election.Serve(ctx, lead), context.DeadlineExceeded)
		assert.Equal(t, []int64{1, 2, 3}, terms)
	})
}
