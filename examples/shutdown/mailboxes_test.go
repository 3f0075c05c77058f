package main

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// If serve returns early, it is called again. The process does not wait for its own lock.
func TestMailboxes_run(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := redistest.Simulated(t)
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()

		served := 0
		m := &mailboxes{
			locker: redislock.New(client),
			names:  []string{"mailbox"},
			serve: func(context.Context, string) {
				served++
				if served == 3 {
					stop()
				}
			},
		}
		assert.NoError(t, m.run(ctx))
		assert.Equal(t, 3, served)
		assert.Empty(t, client.Keys(t.Context(), "*").Val(), "all locks are released")
	})
}

// A process is stopped while it waits for many more mailboxes than it has connections. It has left
// all queues when run returns, so no lock can be handed to it after its exit.
func TestMailboxes_run_stoppedWhileWaiting(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	other := redistest.Start(t).Client()
	queues := func() []string { return other.Keys(t.Context(), "*:queue:*").Val() }
	distance := redistest.Distance{RoundTrip: 20 * time.Millisecond}
	client := redistest.Another(t, other, distance.Away, func(o *redis.Options) { o.PoolSize = 2 })
	m := &mailboxes{locker: redislock.New(client)}
	for i := range 50 {
		lock, err := redislock.Obtain(t.Context(), other, fmt.Sprint(i), time.Hour, nil)
		require.NoError(t, err)
		m.names = append(m.names, lock.Key())
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- m.run(ctx) }()
	require.Eventually(t, func() bool { return len(queues()) == len(m.names) }, time.Minute, 10*time.Millisecond)

	stop()
	assert.NoError(t, <-ended)
	assert.Empty(t, queues())
}
