package redislocktest

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// commands counts the commands and pipelines that are under way. It implements redis.Hook.
//
// go-redis prints a line if a client is closed just before a command returns its connection. So the
// end of a test waits for them.
type commands struct{ underWay atomic.Int64 }

// await waits until no command is under way, for about a second at most.
func (c *commands) await() {
	for range 1000 {
		if c.underWay.Load() == 0 {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

func (*commands) DialHook(next redis.DialHook) redis.DialHook { return next }

func (c *commands) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		c.underWay.Add(1)
		defer c.underWay.Add(-1)
		return next(ctx, cmd)
	}
}

func (c *commands) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		c.underWay.Add(1)
		defer c.underWay.Add(-1)
		return next(ctx, cmds)
	}
}
