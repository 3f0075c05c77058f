package server

import (
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A client has connected once it has sent a command, for a lock or not.
func TestServer_hasConnected(t *testing.T) {
	t.Parallel()
	addr := miniredis.RunT(t).Addr()
	for name, client := range map[string]redis.UniversalClient{
		"client":  redis.NewClient(&redis.Options{Addr: addr}),
		"cluster": redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{addr}}),
	} {
		defer client.Close()
		s := New(client)
		assert.False(t, s.hasConnected(), name)
		assert.Zero(t, s.idleConnections(), name)

		require.NoError(t, client.Set(t.Context(), "key", "value", 0).Err())
		assert.True(t, s.hasConnected(), name)
		assert.Positive(t, s.idleConnections(), name)
	}
}

// An unsetClient is a test double that embeds a nil client.
type unsetClient struct {
	redis.Scripter
	client *redis.Client
}

func (c unsetClient) Options() *redis.Options     { return c.client.Options() }
func (c unsetClient) PoolStats() *redis.PoolStats { return c.client.PoolStats() }

func TestServer_hasConnected_nilClient(t *testing.T) {
	assert.False(t, New(unsetClient{}).hasConnected())
}
