package quorum

import (
	"sync/atomic"
	"time"

	"github.com/bsm/redislock/internal/server"
)

// A silence tracks for how long a node has been asked without answering. It tells a node that hangs
// from one that is far away.
type silence struct {
	since atomic.Pointer[time.Time] // when the node was first asked after its last answer, or nil
}

// during records that the node is asked while run runs, and whether it has answered.
func (s *silence) during(run func() server.Result) server.Result {
	now := time.Now()
	s.since.CompareAndSwap(nil, &now)

	r := run()
	if r.Err == nil {
		s.since.Store(nil)
	}
	return r
}

// before returns for how long the node had been silent at the time t, if it still is.
func (s *silence) before(t time.Time) time.Duration {
	since := s.since.Load()
	if since == nil {
		return 0
	}
	return max(t.Sub(*since), 0)
}
