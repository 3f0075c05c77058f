package lease

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// However many locks there are, there is one decoy in each gap.
func TestSetDecoy(t *testing.T) {
	defer nextDecoy.Store(0)
	start := time.Now().Add(time.Hour)
	for _, step := range []struct{ at, next time.Duration }{
		{0, decoyGap},
		{decoyGap - 1, decoyGap},
		{decoyGap, 2 * decoyGap},
	} {
		SetDecoy(start.Add(step.at))
		assert.Equal(t, start.Add(step.next).UnixNano(), nextDecoy.Load())
	}
}
