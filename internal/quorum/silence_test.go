package quorum

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/bsm/redislock/internal/server"
)

// A node is silent from the first question after its last answer. A failure is no answer.
func TestSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s silence
		ask := func(err error) {
			s.during(func() server.Result {
				time.Sleep(time.Second)
				return server.Result{Err: err}
			})
		}
		start := time.Now()

		time.Sleep(time.Hour)
		assert.Zero(t, s.before(time.Now()), "it was not asked")
		ask(io.EOF)
		ask(io.EOF)
		assert.Equal(t, 2*time.Second, s.before(time.Now()))
		assert.Zero(t, s.before(start))
		time.Sleep(silenceMemory)
		ask(io.EOF)
		assert.Equal(t, time.Second, s.before(time.Now()), "an old silence is forgotten")
		ask(nil)
		assert.Zero(t, s.before(time.Now()))
	})
}
