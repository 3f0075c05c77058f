package server

import (
	"testing"
	"time"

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
		"ring": redis.NewRing(&redis.RingOptions{
			Addrs: map[string]string{"only": addr}, HeartbeatFrequency: time.Hour,
		}),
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

// The connections for pipelines count as idle, too, because a call may have to pass all of them
// once the server has closed them.
func TestServer_idleConnections_forPipelines(t *testing.T) {
	t.Parallel()
	embedded := miniredis.RunT(t)
	client := redis.NewClient(&redis.Options{Addr: embedded.Addr()})
	defer client.Close()
	require.NoError(t, client.Ping(t.Context()).Err())
	_, err := client.Pipelined(t.Context(), func(pipe redis.Pipeliner) error { return pipe.Ping(t.Context()).Err() })
	require.NoError(t, err)

	assert.EqualValues(t, embedded.CurrentConnectionCount(), New(client).idleConnections())
	assert.Zero(t, idleForPipelines(&redis.PoolStats{}), "a client may have no such pool")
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
