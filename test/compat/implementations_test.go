// What the tests of several files share.

package compat

import (
	"context"
	"testing"
	"time"

	upstream "example.com/upstream"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
)

// Most tests use one lock, and obtain it for a minute.
const (
	key = "lock"
	ttl = time.Minute
)

// obtain obtains the lock with this module, and fails the test if it cannot.
func obtain(t *testing.T, rdb redis.Scripter, opt *redislock.Options) *redislock.Lock {
	t.Helper()
	lock, err := redislock.Obtain(t.Context(), rdb, key, ttl, opt)
	require.NoError(t, err)
	return lock
}

// A held lock is one of either module.
type held interface {
	Token() string
	Metadata() string
	TTL(ctx context.Context) (time.Duration, error)
	Release(ctx context.Context) error
	refresh(ctx context.Context, ttl time.Duration) error
}

// An obtainer obtains a lock of several keys for a minute.
type obtainer func(ctx context.Context, rdb redis.Scripter, keys []string, token, metadata string) (held, error)

// implementations are upstream's module and this one, which has to do the same.
var implementations = map[string]obtainer{
	"upstream": func(ctx context.Context, rdb redis.Scripter, keys []string, token, metadata string) (held, error) {
		lock, err := upstream.ObtainMulti(ctx, rdb, keys, ttl, &upstream.Options{Token: token, Metadata: metadata})
		return upstreams{lock}, err
	},
	"this one": func(ctx context.Context, rdb redis.Scripter, keys []string, token, metadata string) (held, error) {
		lock, err := redislock.ObtainMulti(ctx, rdb, keys, ttl, &redislock.Options{Token: token, Metadata: metadata})
		return ours{lock}, err
	},
}

type upstreams struct{ *upstream.Lock }

func (l upstreams) refresh(ctx context.Context, ttl time.Duration) error {
	return l.Refresh(ctx, ttl, nil)
}

type ours struct{ *redislock.Lock }

func (l ours) refresh(ctx context.Context, ttl time.Duration) error { return l.Refresh(ctx, ttl, nil) }
