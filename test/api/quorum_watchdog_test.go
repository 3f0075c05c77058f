// Watched locks on a quorum whose nodes hang, fail or are slow.

package api_test

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// A behavior delays a command to a node, and returns its error or nil.
type behavior func() error

func nodeAnswers() error { return nil }
func nodeRefuses() error { return errLoading }

func nodeHangs() error {
	time.Sleep(5 * time.Second)
	return os.ErrDeadlineExceeded
}

func nodeIsSlow() error {
	time.Sleep(3500 * time.Millisecond)
	return nil
}

// threeZones are three nodes that are 1, 2 and 3 ms away, so their replies come one after the
// other.
type threeZones struct{ behaviors atomic.Pointer[[3]behavior] }

func (z *threeZones) become(behaviors ...behavior) { z.behaviors.Store((*[3]behavior)(behaviors)) }

func (z *threeZones) reach(node int) error {
	time.Sleep(time.Duration(node+1) * time.Millisecond)
	if behaviors := z.behaviors.Load(); behaviors != nil {
		return behaviors[node]()
	}
	return nil
}

// ofDoubles returns a client of nodes that grant every lock and every refresh that reaches them.
// Unlike embedded servers, they serve thousands of commands in a moment.
func (z *threeZones) ofDoubles() *redislock.Client {
	var nodes []redislock.RedisClient
	for i := range 3 {
		nodes = append(nodes, scripter{answer: func(context.Context, string) (any, error) {
			return int64(1), z.reach(i)
		}})
	}
	return redislock.NewQuorum(nodes...)
}

// holdMany obtains watched locks, with a pause after each. The function that it returns releases
// them, and returns how many were lost.
func holdMany(t *testing.T, locker *redislock.Client, n int, ttl, pause time.Duration) (release func() (lost int)) {
	watchdog := redislock.NewTickWatchdog(0)
	locks := make([]*redislock.Lock, n)
	obtained := make(chan error, n)
	for i := range locks {
		go func() {
			var err error
			locks[i], err = locker.Obtain(t.Context(), fmt.Sprint(i), ttl, &redislock.Options{Watchdog: watchdog})
			obtained <- err
		}()
		time.Sleep(pause)
	}
	for range locks {
		require.NoError(t, <-obtained)
	}

	return func() (lost int) {
		for _, lock := range locks {
			if lock.Err() != nil {
				lost++
			}
		}
		assert.NoError(t, watchdog.Release(t.Context()))
		time.Sleep(2 * time.Minute) // for releases in the background
		return lost
	}
}

// One node hangs, and a second one refuses for a second. The refreshes of that time do not keep
// later ones from the majority.
func TestQuorum_shortFailureOfASecondNode(t *testing.T) {
	t.Parallel()
	const ttl = 5 * time.Second
	for name, test := range map[string]struct{ pause, hangsBefore time.Duration }{
		"locks of all ages":                {pause: 3 * time.Millisecond, hangsBefore: 5 * time.Second},
		"locks and failures come together": {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var zones threeZones
				release := holdMany(t, zones.ofDoubles(), 500, ttl, test.pause)
				time.Sleep(ttl * 29 / 100) // just before the first refresh

				zones.become(nodeHangs, nodeAnswers, nodeAnswers)
				time.Sleep(test.hangsBefore)
				zones.become(nodeHangs, nodeRefuses, nodeAnswers)
				time.Sleep(time.Second)
				zones.become(nodeHangs, nodeAnswers, nodeAnswers)
				time.Sleep(ttl)

				zones.become(nodeAnswers, nodeAnswers, nodeAnswers)
				assert.Zero(t, release())
			})
		})
	}
}

// Refreshes wait for a majority that is slow, however many they are.
func TestQuorum_slowMajority(t *testing.T) {
	t.Parallel()
	const ttl = 30 * time.Second
	for name, first := range map[string]behavior{"answers": nodeAnswers, "refuses": nodeRefuses, "hangs": nodeHangs} {
		for _, locks := range []int{1, 256} {
			t.Run(fmt.Sprintf("the first node %s, %d locks", name, locks), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var zones threeZones
					release := holdMany(t, zones.ofDoubles(), locks, ttl, 0)

					zones.become(first, nodeIsSlow, nodeIsSlow)
					time.Sleep(2 * ttl)

					zones.become(nodeAnswers, nodeAnswers, nodeAnswers)
					assert.Zero(t, release())
				})
			})
		}
	}
}

// All nodes fail for half of the TTL, from just before a refresh. The first refresh after that
// waits for them, although they have been silent.
func TestQuorum_outlastsHalfOfTheTTL(t *testing.T) {
	t.Parallel()
	const ttl = 30 * time.Second
	for _, locks := range []int{20, 300} {
		synctest.Test(t, func(t *testing.T) {
			var zones threeZones
			release := holdMany(t, zones.ofDoubles(), locks, ttl, 0)
			time.Sleep(ttl * 29 / 100)

			zones.become(nodeRefuses, nodeRefuses, nodeRefuses)
			time.Sleep(ttl / 2)
			zones.become(nodeAnswers, nodeAnswers, nodeAnswers)
			time.Sleep(ttl / 2)
			assert.Zero(t, release(), "of %d locks", locks)
		})
	}
}

// Two nodes restart without their data, so another caller may have had the lock. The first refresh
// that reaches them takes the keys again, and only its replies show the loss.
func TestQuorum_holderLearnsOfALossAfterAnOutage(t *testing.T) {
	t.Parallel()
	const ttl = 30 * time.Second
	for name, first := range map[string]behavior{"answers": nodeAnswers, "refuses": nodeRefuses} {
		t.Run("the first node "+name, func(t *testing.T) {
			onQuorum(t, func(t *testing.T, locker *redislock.Client, nodes []*redis.Client) {
				var zones threeZones
				for i, node := range nodes {
					node.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
						if err := zones.reach(i); err != nil {
							return err
						}
						return next()
					}))
				}
				release := holdMany(t, locker, 1, ttl, 0)
				time.Sleep(ttl / 4)

				require.NoError(t, nodes[1].FlushAll(t.Context()).Err())
				require.NoError(t, nodes[2].FlushAll(t.Context()).Err())
				zones.become(first, nodeRefuses, nodeRefuses)
				time.Sleep(ttl / 5)

				// The nodes return when a refresh has reached the last of them. If they returned in the
				// middle of one, its vote would stay undecided.
				outage, end := context.WithCancel(t.Context())
				zones.become(first, nodeRefuses, func() error {
					defer end()
					zones.become(first, nodeAnswers, nodeAnswers)
					return nodeRefuses()
				})
				<-outage.Done()
				time.Sleep(ttl / 5)
				assert.Equal(t, 1, release())
			})
		})
	}
}
