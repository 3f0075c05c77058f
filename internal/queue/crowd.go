package queue

import (
	"math"
	"time"

	"github.com/bsm/redislock/internal/server"
)

// heartbeatGap is the average time between the heartbeats of a Redis client with many waiters.
const heartbeatGap = server.WaitingGap

// farBehind is the number of waiters ahead of one that does not know its position.
const farBehind = math.MaxInt32 - 1

// A crowd is the waiters of one Redis client. They share a budget of heartbeats, so that thousands
// of them do not overload Redis.
//
// If no message arrives, a queue moves only as fast as its first waiters send heartbeats. So each
// waiter gets an equal share of the budget or, if that is more, a share by its weight, which is 1
// for the first of a queue, 1/2 for the second, and so on.
type crowd struct {
	waiters int
	weight  float64 // of all waiters together
}

// crowds has the crowd of each Redis client with waiters. It is guarded by mu.
var crowds = make(map[any]crowd)

// A member is a waiter as a part of the crowd of its client. It is guarded by mu.
type member struct {
	client  any
	ahead   int   // number of waiters before this one in its queue
	counted crowd // what the member adds to the crowd; zero unless it sends heartbeats
}

func (m *member) weight() float64 { return 1 / float64(1+m.ahead) }

func (m *member) joinLocked()  { m.countAsLocked(1) }
func (m *member) leaveLocked() { m.countAsLocked(0) }

// moveLocked records a new position in the queue.
func (m *member) moveLocked(ahead int) {
	m.ahead = ahead
	m.countAsLocked(m.counted.waiters)
}

// countAsLocked makes the member count as one waiter of the crowd, or as none.
func (m *member) countAsLocked(waiters int) {
	before := m.counted
	m.counted = crowd{waiters, float64(waiters) * m.weight()}

	c := crowds[m.client]
	c.waiters += m.counted.waiters - before.waiters
	c.weight += m.counted.weight - before.weight
	crowds[m.client] = c
	if c.waiters == 0 {
		delete(crowds, m.client)
	}
}

// gapLocked returns the minimum interval between the heartbeats of the member.
func (m *member) gapLocked() time.Duration {
	c := crowds[m.client]
	return time.Duration(min(float64(c.waiters), c.weight/m.weight()) * float64(heartbeatGap))
}
