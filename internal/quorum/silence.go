package quorum

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock/internal/server"
)

// silenceMemory is how long a silence counts. After that, the node may well answer again. It lasts
// for several commands that hang, or most calls would wait for the node as if it were far away.
const silenceMemory = 3 * commandTimeout

// A silence tracks since when a node has not answered, although it was asked. It tells a node that
// hangs from one that is far away.
type silence struct {
	since atomic.Int64 // in nanoseconds since 1970, or 0 if the node has answered
}

// during records that the node is asked while run runs, and whether it has answered.
func (s *silence) during(run func() server.Result) server.Result {
	if now := time.Now().UnixNano(); now-s.since.Load() > int64(silenceMemory) {
		s.since.Store(now)
	}

	r := run()
	if r.Err == nil {
		s.since.Store(0)
	}
	return r
}

// before returns for how long the node had been silent at the time t, if it still is.
func (s *silence) before(t time.Time) time.Duration {
	since := cmp.Or(s.since.Load(), t.UnixNano())
	return max(time.Duration(t.UnixNano()-since), 0)
}
