package queue

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// The waiters at the front of a long queue get a larger share of the heartbeats. Those of many
// short queues share them equally.
func TestMember_gap(t *testing.T) {
	mu.Lock()
	defer mu.Unlock()
	members := make([]member, 1000)
	for i := range members {
		members[i] = member{client: t, ahead: i}
		members[i].joinLocked()
	}
	assert.Equal(t, 7*ms, members[0].gapLocked().Round(ms))
	assert.Equal(t, 75*ms, members[9].gapLocked().Round(ms))
	assert.Equal(t, time.Second, members[999].gapLocked())

	for i := range members {
		members[i].moveLocked(0)
	}
	assert.Equal(t, time.Second, members[0].gapLocked().Round(ms))

	for i := range members {
		members[i].leaveLocked()
	}
	assert.NotContains(t, crowds, t)
}
