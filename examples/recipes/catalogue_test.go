package recipes

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// A process dies in the middle of a rebuild. The next reader rebuilds the catalogue, and does not
// read half of it.
func TestCatalogue_read(t *testing.T) {
	server := redistest.Embedded(t)
	articles := 0
	c := &catalogue{
		locker:   redislock.New(redistest.Client(t, server.Addr())),
		watchdog: redislock.NewTickWatchdog(0),
		key:      "catalogue",
		outdated: func(context.Context) (bool, error) { return articles < 2, nil },
	}
	read := func(context.Context) error {
		assert.Equal(t, 2, articles)
		return nil
	}

	dies := errors.New("the process dies")
	c.build = func(context.Context) error {
		articles = 1
		return dies
	}
	assert.ErrorIs(t, c.read(t.Context(), read), dies)

	c.build = func(context.Context) error {
		articles = 2
		return nil
	}
	assert.NoError(t, c.read(t.Context(), read))
}
