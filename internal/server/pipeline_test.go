package server_test

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/server"
)

// Several calls are sent together, and each has its own result. The source of a script is sent only
// if Redis does not know the script.
func TestServer_RunAll(t *testing.T) {
	t.Parallel()
	echo := func(reply string) server.Call {
		script := server.ScriptOf("return tonumber(ARGV[1]) or redis.error_reply(ARGV[1])")
		return server.Call{Script: script, Keys: []string{"key"}, Args: []any{reply}}
	}

	calls := []server.Call{echo("1"), count, echo("ERR no"), echo("4")}
	calls[0].TTL = time.Minute // so that a busy machine does not make the calls leave the pipeline
	check := func(t *testing.T, s *server.Server, counted int64) {
		t.Helper()
		results := s.RunAll(t.Context(), calls)
		require.Len(t, results, 4)
		assert.EqualError(t, results[2].Err, "ERR no")
		results[2] = server.Result{}
		assert.Equal(t, []server.Result{{Reply: 1}, {Reply: counted}, {}, {Reply: 4}}, results)
	}

	embedded := redistest.Embedded(t)
	client := redistest.Client(t, embedded.Addr())
	var sent []string
	client.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
		var names []string
		for _, cmd := range cmds {
			names = append(names, cmd.Name())
		}
		if strings.HasPrefix(names[0], "eval") { // and is not for a new connection
			sent = append(sent, strings.Join(names, " "))
		}
		return next()
	}))

	s := server.New(client)
	require.EqualValues(t, 1, s.Run(t.Context(), count).Reply)
	check(t, s, 2)
	check(t, s, 3)
	assert.Equal(t, []string{
		"evalsha", "eval",
		"evalsha evalsha evalsha evalsha", "eval eval eval",
		"evalsha evalsha evalsha evalsha",
	}, sent)

	for _, client := range []redis.Scripter{
		struct{ redis.Scripter }{client}, ringOf(t, map[string]string{"only": embedded.Addr()}),
	} {
		s := server.New(client)
		require.False(t, s.Lane("key").Pipelines)
		assert.Equal(t, server.Result{Reply: 4}, s.RunOnce(t.Context(), calls[3]))
		assert.EqualError(t, s.RunOnce(t.Context(), calls[2]).Err, "ERR no")
	}
}

// If a pipeline hangs, the calls have at least as much time outside of it before their caller gives
// up, however long their TTL.
func TestServer_RunAll_leavesTimeOutsideOfThePipeline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), server.BackgroundTimeout)
		defer cancel()
		client := redistest.Simulated(t)
		client.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
			if len(cmds) > 1 {
				<-ctx.Done()
				return ctx.Err()
			}
			return next()
		}))
		call := count
		call.TTL = time.Hour

		start := time.Now()
		assert.NoError(t, server.New(client).RunAll(ctx, []server.Call{call, call})[0].Err)
		assert.Less(t, time.Since(start), server.BackgroundTimeout/2, "BackgroundTimeout is too short")
	})
}

// If a pipeline is slow or gets no connection, its calls are also sent outside of it. The first
// success counts. It is indeterminate, because the other way may still take the lock.
func TestServer_RunAll_twoWays(t *testing.T) {
	type way struct {
		takes time.Duration
		err   error
	}
	for name, test := range map[string]struct{ inside, outside way }{
		"the pipeline is late, but first": {way{time.Second, nil}, way{time.Minute, nil}},
		"only the pipeline works":         {way{time.Second, nil}, way{0, redis.ErrPoolTimeout}},
		"the dial for it times out":       {way{0, context.DeadlineExceeded}, way{0, nil}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := redistest.Simulated(t)
				require.NoError(t, client.ScriptLoad(t.Context(), count.Script.Source()).Err())
				client.AddHook(redistest.Hook(func(cmds []redis.Cmder, next func() error) error {
					if cmds[0].Name() != "evalsha" {
						return next()
					}
					way := test.outside
					if len(cmds) > 1 {
						way = test.inside
					}

					time.Sleep(way.takes)
					if way.err != nil {
						return way.err
					}
					return next()
				}))

				results := server.New(client).RunAll(t.Context(), []server.Call{count, count})
				assert.Equal(t, server.Result{Reply: 2, Indeterminate: true}, results[1])
				time.Sleep(time.Hour)
				assert.Equal(t, "2", client.Get(t.Context(), "count").Val(), "the other way has ended")
			})
		})
	}
}

// A refresh outside of a pipeline passes closed connections at once, too. After a restart of the
// server, it would otherwise spend its lease on them.
func TestServer_RunAll_aloneOnClosedConnections(t *testing.T) {
	reply := replying(io.EOF, io.EOF, 2) // to a script, to its WAIT, and to all that follow
	s := server.New(answering(t, func(redis.Cmder) (any, error) { return reply() }))
	results := s.RunAll(t.Context(), []server.Call{confirmed(time.Minute)})
	assert.Equal(t, []server.Result{{Reply: 2, Indeterminate: true}}, results)
}

// A breaker is a hook that fails a pipeline without setting the errors of its commands.
type breaker struct{ redistest.Hook }

func (b breaker) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(_ context.Context, cmds []redis.Cmder) error { return b.Hook(cmds, nil) }
}

// If only the pipeline has an error, each call that was not answered names that cause.
func TestServer_RunAll_errorOfThePipeline(t *testing.T) {
	const cause = refusal("WRONGPASS")
	for name, test := range map[string]struct {
		call     server.Call
		answered int
	}{
		"a script":              {count, 0},
		"a script before WAIT":  {confirmed(time.Minute), 0},
		"a WAIT after a script": {confirmed(time.Minute), 1},
	} {
		client := redistest.Client(t, redistest.Refusing(t))
		client.AddHook(breaker{func(cmds []redis.Cmder, _ func() error) error {
			for _, cmd := range cmds[:test.answered] {
				cmd.(interface{ SetVal(any) }).SetVal(int64(1))
			}
			return cause
		}})
		assert.ErrorIs(t, server.New(client).RunAll(t.Context(), []server.Call{test.call})[0].Err, cause, name)
	}
}

// A hook works only for the contexts of the program's own calls. The process has to survive that.
func TestServer_RunAll_hookPanics(t *testing.T) {
	t.Parallel()
	client := redistest.Client(t, redistest.Embedded(t).Addr())
	client.AddHook(redistest.Hook(func([]redis.Cmder, func() error) error { panic("no user") }))
	results := server.New(client).RunAll(t.Context(), []server.Call{count, count})
	require.Len(t, results, 2)
	alone := server.New(struct{ redis.Scripter }{client}).RunAll(t.Context(), []server.Call{count})
	for _, r := range append(results, alone...) {
		assert.EqualError(t, r.Err, "redislock: a hook of the Redis client has panicked: no user")
		assert.True(t, r.Indeterminate, "the hook may have sent the command before")
	}
}

// If DELEX is refused in a pipeline, the scripts follow in another.
func TestServer_RunAll_delexRefused(t *testing.T) {
	var sent []string
	s := server.New(answering(t, func(cmd redis.Cmder) (any, error) {
		sent = append(sent, cmd.Name())
		if cmd.Name() == "delex" {
			return nil, denied
		}
		return int64(2), nil
	}))

	s.Run(t.Context(), released)
	calls := []server.Call{released, released}
	calls[0].TTL = time.Minute // so that a busy machine does not make the calls leave the pipeline
	for _, r := range s.RunAll(t.Context(), calls) {
		assert.Equal(t, server.Result{Reply: 2}, r)
	}
	assert.Equal(t, "evalsha delex delex evalsha evalsha", strings.Join(sent, " "))
}
