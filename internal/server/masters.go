package server

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// An AutoPipeliner hides the nodes of its Cluster. But a pipeline for several nodes fails or hangs
// if one of them does. So this file asks the Cluster which master has which keys.

const (
	slots = 16384

	mastersMemory = time.Minute // until they are asked for again, because slots may have moved
	mastersRetry  = time.Second // the same if there was no answer
)

// masters is what an AutoPipeliner has learned of its Cluster.
type masters struct {
	bySlot atomic.Pointer[[slots]any] // their addresses, or nil if they are not known
	due    atomic.Int64               // when to ask for them, in nanoseconds since 1970
}

// of returns the address of the master that has key, or nil if that is not known.
func (m *masters) of(key string) any {
	bySlot := m.bySlot.Load()
	if bySlot == nil {
		return nil
	}
	return bySlot[slotOf(key)]
}

// learnMasters asks for the masters in the background, if that is due. A server that is no Cluster
// is asked only once.
func (s *Server) learnMasters() {
	now := time.Now()
	due := s.masters.due.Load()
	if now.UnixNano() < due || !s.masters.due.CompareAndSwap(due, now.Add(mastersRetry).UnixNano()) {
		return
	}

	go func() {
		defer onPanic(func(any) {}) // of a hook, as in runAlone
		ctx, cancel := context.WithTimeout(context.Background(), BackgroundTimeout)
		defer cancel()

		ranges, err := s.clusterSlots(ctx)
		switch {
		case err == nil:
			s.masters.bySlot.Store(mastersBySlot(ranges))
			s.masters.due.Store(now.Add(mastersMemory).UnixNano())
		case s.Permanent(err, false), classify(err).refusal == unlisted: // a proxy has its own words
			s.masters.due.Store(math.MaxInt64)
		}
	}()
}

// clusterSlots sends CLUSTER SLOTS in a pipeline of its own. It may go to a master that hangs, and
// in the queue of the AutoPipeliner it would then hold up the calls for all others.
func (s *Server) clusterSlots(ctx context.Context) ([]redis.ClusterSlot, error) {
	var cmd *redis.ClusterSlotsCmd
	_, err := s.pipelines.Pipelined(ctx, func(pipe redis.Pipeliner) error {
		cmd = pipe.ClusterSlots(ctx)
		return nil
	})
	return cmd.Val(), err
}

func mastersBySlot(ranges []redis.ClusterSlot) *[slots]any {
	var bySlot [slots]any
	for _, r := range ranges {
		var master any = r.Nodes[0].Addr
		for slot := r.Start; slot <= r.End; slot++ {
			bySlot[slot] = master
		}
	}
	return &bySlot
}

// slotOf returns the slot of a key, which derives from the CRC16 (XMODEM) of its hash tag.
func slotOf(key string) uint16 {
	var crc uint16
	for _, b := range []byte(hashTag(key)) {
		x := crc>>8 ^ uint16(b)
		x ^= x >> 4
		crc = crc<<8 ^ x<<12 ^ x<<5 ^ x
	}
	return crc % slots
}
