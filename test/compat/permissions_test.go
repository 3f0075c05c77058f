// Tests with an ACL that permits only some commands.

package compat

import (
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// permitted returns a client whose Redis user may run only these commands.
func permitted(t *testing.T, server *redistest.Server, commands string) *redis.Client {
	t.Helper()
	rules := "reset on >secret ~* &* +hello +client +ping"
	for command := range strings.FieldsSeq(commands) {
		rules += " +" + command
	}
	server.SetUser("app", rules)
	return server.Client(func(o *redis.Options) {
		o.Username = "app"
		o.Password = "secret"
		o.DisableIdentity = true
	})
}

// upstreamCommands are the commands that upstream's module needs.
const upstreamCommands = "eval evalsha msetnx mset getrange mget pexpire pttl del"

// A lock needs no other permissions than with upstream's module. It also works if SET or GET are
// permitted besides.
func TestPermissions(t *testing.T) {
	t.Parallel()
	for name, obtain := range implementations {
		for _, commands := range []string{upstreamCommands, upstreamCommands + " set", upstreamCommands + " get"} {
			t.Run(name+" with "+commands, func(t *testing.T) {
				t.Parallel()
				server := redistest.Start(t)
				rdb := permitted(t, server, commands)
				for _, keys := range [][]string{{"a"}, {"a", "b"}} {
					for _, token := range []string{"", "token"} {
						lock, err := obtain(t.Context(), rdb, keys, token, "metadata")
						require.NoError(t, err)
						_, err = obtain(t.Context(), rdb, keys, "another", "")
						require.EqualError(t, err, "redislock: not obtained")

						require.NoError(t, lock.refresh(t.Context(), time.Hour))
						left, err := lock.TTL(t.Context())
						require.NoError(t, err)
						assert.Greater(t, left, ttl)

						require.NoError(t, lock.Release(t.Context()))
						require.EqualError(t, lock.Release(t.Context()), "redislock: lock not held")
					}
				}

				admin := server.Client()
				require.NoError(t, admin.RPush(t.Context(), "list", "data").Err())
				for _, token := range []string{"", "token"} {
					_, err := obtain(t.Context(), rdb, []string{"list"}, token, "")
					require.Error(t, err)
				}
				assert.Equal(t, []string{"list"}, admin.Keys(t.Context(), "*").Val())
				assert.Equal(t, "list", admin.Type(t.Context(), "list").Val(), "the data is still there")
			})
		}
	}
}

// A watchdog sends its refreshes in pipelines. They need no other permissions, either.
func TestPermissions_watched(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	rdb := permitted(t, server, upstreamCommands+" set")
	watchdog := redislock.NewTickWatchdog(50 * time.Millisecond)
	defer watchdog.Stop()
	lock := obtain(t, rdb, &redislock.Options{Watchdog: watchdog})

	admin := server.Client()
	require.NoError(t, admin.PExpire(t.Context(), key, ttl/2).Err())
	require.Eventually(t, func() bool {
		return admin.PTTL(t.Context(), key).Val() > ttl/2
	}, 20*time.Second, time.Millisecond)
	require.NoError(t, lock.Release(t.Context()))
}

// Each command that the ACL forbids is sent only once. From then on, the library sends those of
// upstream's module.
func TestPermissions_remembered(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	rdb := permitted(t, server, upstreamCommands)
	for range 10 {
		require.NoError(t, obtain(t, rdb, nil).Release(t.Context()))
	}

	denied, err := server.Client().Do(t.Context(), "acl", "log").Slice()
	require.NoError(t, err)
	require.NotEmpty(t, denied)
	for _, entry := range denied {
		fields, _ := entry.(map[any]any)
		require.Contains(t, []any{"set", "delex"}, fields["object"], "the scripts need no more")
		require.EqualValues(t, 1, fields["count"], "%v", fields["object"])
	}
}
