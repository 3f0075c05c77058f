// Tests with test doubles of a Redis client, such as users have for upstream's module.

package compat

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-redis/redismock/v9"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/schedule"
)

// Users' tests expect the scripts of upstream: the same keys and arguments, in the same order.
func TestRedismock(t *testing.T) {
	for name, obtain := range implementations {
		t.Run(name, func(t *testing.T) {
			rdb, mock := redismock.NewClientMock()
			defer rdb.Close()
			for _, keys := range [][]string{{"a"}, {"a", "b"}} {
				expectLock(t, mock, rdb, obtain, keys)
				expectLock(t, mock, struct{ *redis.Client }{rdb}, obtain, keys)
			}
			require.NoError(t, mock.ExpectationsWereMet())
		})
	}
}

// expectLock obtains locks with and without a token and metadata. The mock has to receive the
// scripts of upstream.
func expectLock(t *testing.T, mock redismock.ClientMock, rdb redis.Scripter, obtain obtainer, keys []string) {
	t.Helper()
	const digest = "^[0-9a-f]{40}$"
	for _, test := range []struct {
		token, metadata string
		value           string // a pattern
		tokenLength     int
	}{
		{"", "", "^[A-Za-z0-9_-]{22}$", 22},
		{"", ": more", "^[A-Za-z0-9_-]{22}: more$", 22},
		{"token", "", "^token$", 5},
		{"token", " and more", "^token and more$", 5},
	} {
		mock.Regexp().ExpectEvalSha(digest, keys, test.value, test.tokenLength, "^60000$").SetVal("OK")
		lock, err := obtain(t.Context(), rdb, keys, test.token, test.metadata)
		require.NoError(t, err)
		assert.Equal(t, test.metadata, lock.Metadata())
		value := "^" + lock.Token() + test.metadata + "$"

		mock.Regexp().ExpectEvalSha(digest, keys, value, "^120000$").SetVal("OK")
		require.NoError(t, lock.refresh(t.Context(), 2*time.Minute))

		mock.Regexp().ExpectEvalSha(digest, keys, value).SetVal(int64(1234))
		left, err := lock.TTL(t.Context())
		require.NoError(t, err)
		assert.Equal(t, 1234*time.Millisecond, left)

		mock.Regexp().ExpectEvalSha(digest, keys, value).SetVal("OK")
		require.NoError(t, lock.Release(t.Context()))

		mock.Regexp().ExpectEvalSha(digest, keys, test.value, test.tokenLength, "^60000$").RedisNil()
		_, err = obtain(t.Context(), rdb, keys, test.token, test.metadata)
		assert.EqualError(t, err, "redislock: not obtained")
	}
}

// A call that a test double refuses ends with that error. Nothing goes on in the background,
// because it would use up what the test expects next.
func TestDoubles_areLeftAlone(t *testing.T) {
	errUnexpected := errors.New("unexpected call")
	for _, rdb := range []redis.UniversalClient{
		redis.NewClient(&redis.Options{}),
		redis.NewClusterClient(&redis.ClusterOptions{}),
		redis.NewRing(&redis.RingOptions{}),
	} {
		t.Run(fmt.Sprintf("%T", rdb), func(t *testing.T) {
			defer rdb.Close()
			rdb.AddHook(redistest.Hook(func([]redis.Cmder, func() error) error { return errUnexpected }))
			_, err := redislock.Obtain(t.Context(), rdb, key, ttl, nil)
			require.ErrorIs(t, err, errUnexpected)
			require.Zero(t, schedule.Tasks(rdb))
		})
	}
}

// A fake replies the same to all scripts.
type fake struct {
	redis.Scripter
	reply any
	err   error
}

func (f fake) EvalSha(context.Context, string, []string, ...any) *redis.Cmd {
	return redis.NewCmdResult(f.reply, f.err)
}

// Every reply means yes, unless it is an error.
func TestFake(t *testing.T) {
	for name, obtain := range implementations {
		for _, reply := range []any{"OK", "", "0", int64(1), true, nil, 1.5} {
			lock, err := obtain(t.Context(), fake{reply: reply}, []string{"a"}, "", "")
			require.NoError(t, err, "%s: %v", name, reply)
			assert.NoError(t, lock.refresh(t.Context(), ttl), "%s: %v", name, reply)
			assert.NoError(t, lock.Release(t.Context()), "%s: %v", name, reply)
		}

		_, err := obtain(t.Context(), fake{err: redis.Nil}, []string{"a"}, "", "")
		assert.EqualError(t, err, "redislock: not obtained", name)
		_, err = obtain(t.Context(), fake{err: assert.AnError}, []string{"a"}, "", "")
		assert.ErrorIs(t, err, assert.AnError, name)
	}
}
