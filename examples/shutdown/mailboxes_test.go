package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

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
