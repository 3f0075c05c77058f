// What the scripts do for Redis 6. These tests run on any server.

package scripts

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/server"
)

// asOnRedis60 runs a call, and refuses the options of commands that Redis 6.0 lacks.
func (l *lockTest) asOnRedis60(call server.Call) *redis.Cmd {
	const refusing = `
local actual = redis
local function refusal(command, ...)
	local args = {...}
	if command == 'pexpire' and #args > 2 then
		return '@user_script: 1: Wrong number of args calling Redis command From Lua script'
	elseif command == 'set' and args[3] == 'pxat' or command == 'zadd' and args[2] == 'gt' then
		return 'ERR syntax error'
	end
end
local redis = {
	error_reply = actual.error_reply,
	call = function(...) return refusal(...) and error(refusal(...)) or actual.call(...) end,
	pcall = function(...) return refusal(...) and {err = refusal(...)} or actual.pcall(...) end,
}
`
	args := call.Args
	if !call.KeepUntil.IsZero() {
		args = append(slices.Clip(args), time.Until(call.KeepUntil).Milliseconds())
	}
	return l.rdb.Eval(l.Context(), refusing+call.Script.Source(), call.Keys, args...)
}

// Both keys of a semaphore expire with its last holder, also while memory is short.
func TestRedis6_severalHolders(t *testing.T) {
	t.Parallel()
	l := onReal(t, redistest.Start(t).Client())
	requireAfter := func(call server.Call, want holders) {
		t.Helper()
		require.NoError(t, l.asOnRedis60(call).Err())
		l.requireHolders(want)
		assert.Equal(t, expireTime(t, l.rdb, keysOf("key")[1]), expireTime(t, l.rdb, "key"))
	}

	me := request("2 me")
	requireAfter(me.TakeCall(), holders{"2 me": m})
	require.NoError(t, l.rdb.ConfigSet(t.Context(), "maxmemory", "1").Err())
	for range 300 { // so that a millisecond ends within some of the scripts
		requireAfter(me.RenewCall(h), holders{"2 me": h})
	}
	requireAfter(me.ReleaseCall(time.Now().Add(5*m)), holders{"2 me" + Released: 5 * m})
}

// If an ACL aborts the script, the lock does not stay taken for good.
func TestRedis6_pexpireatIsForbidden(t *testing.T) {
	t.Parallel()
	redisServer := redistest.Start(t)
	redisServer.SetUser("default", "-pexpireat")
	l := onReal(t, redisServer.Client())

	require.Error(t, l.asOnRedis60(request("2 me").TakeCall()).Err())
	assert.Equal(t, m, l.about(l.rdb.PTTL(t.Context(), "key").Val()))
}

// A master says no, and changes nothing. A replica gives an error.
func TestRedis6_onlyAMasterSaysNo(t *testing.T) {
	t.Parallel()
	l := onReal(t, redistest.Start(t).Client(func(o *redis.Options) { o.MaxRetries = -1 }))
	l.setHolders(holders{"1 you": h})
	refresh := request("1 me").RenewCall(m)

	assert.Equal(t, int64(0), l.asOnRedis60(refresh).Val())
	l.requireHolders(holders{"1 you": h})

	host, port, _ := strings.Cut(redistest.Refusing(t), ":")
	require.NoError(t, l.rdb.Do(t.Context(), "replicaof", host, port).Err())
	err := l.asOnRedis60(refresh).Err()
	assert.True(t, redis.IsReadOnlyError(err), "got %v", err)
}

// A newer server gets none of the commands for Redis 6, and counts no error.
func TestRedis6_costsNewerServersNothing(t *testing.T) {
	t.Parallel()
	if redistest.Before(7, 0) {
		t.Skip("this server has no PEXPIRE with GT")
	}
	redisServer := redistest.Start(t)
	rdb := redisServer.Client()
	require.NoError(t, rdb.ConfigResetStat(t.Context()).Err())

	for _, call := range []server.Call{request("2 me").TakeCall(), request("2 you").RenewCall(m)} {
		require.NoError(t, rdb.Eval(t.Context(), call.Script.Source(), call.Keys, call.Args...).Err())
	}
	assert.Contains(t, rdb.Info(t.Context(), "stats").Val(), "total_error_replies:0\r")
	for _, command := range []string{"set", "pexpireat", "pexpire"} {
		assert.Equal(t, 1, redisServer.Calls(command), command)
	}
}
