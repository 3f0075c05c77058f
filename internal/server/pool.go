package server

import "github.com/redis/go-redis/v9"

// This file asks a client about its connections.

type pool interface{ PoolStats() *redis.PoolStats }

// hasConnected reports whether the client is, or embeds, a client of go-redis that has had a
// connection. It sends nothing.
//
// A generated mock fails its test if a method is called that it does not expect. So hasConnected
// only asks types with methods that no interface of go-redis has.
func (s *Server) hasConnected() bool {
	defer onPanic(func(any) {}) // a test double may embed a nil client

	_, single := s.client.(interface{ Options() *redis.Options })
	switch {
	case s.cluster != nil: // its PoolStats would ask for the nodes
		_, err := s.nodeOf(canceled, "any")
		return err == nil
	case single, s.ring != nil:
		stats := s.client.(pool).PoolStats()
		return stats.Hits+stats.Misses > 0
	default:
		return s.autoPipelines // which is no mock, and may use only the pool for pipelines
	}
}

// idleConnections returns how many idle connections the client has, or 0 if that is not known.
func (s *Server) idleConnections() uint64 {
	if !s.hasConnected() {
		return 0 // the client of a Cluster may not know its nodes, and would ask for them
	}
	stats := s.client.(pool).PoolStats()
	return uint64(stats.IdleConns) + idleForPipelines(stats)
}
