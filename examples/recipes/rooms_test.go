package recipes

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// Requests that come at the same moment find the same room, whichever process they come to. When
// that process ends, the other one opens the room at once.
func TestRooms_find(t *testing.T) {
	client := redistest.Client(t, redistest.Embedded(t).Addr())
	processes := map[string]*rooms{}
	for _, address := range []string{"a", "b"} {
		processes[address] = &rooms{
			locker:   redislock.New(client),
			watchdog: redislock.NewTickWatchdog(0),
			address:  address,
			here:     make(map[string]*room),
		}
	}

	var (
		requests sync.WaitGroup
		mu       sync.Mutex
		found    = map[*room]bool{}
		owners   = map[string]bool{}
	)
	for range 10 {
		for address, process := range processes {
			requests.Go(func() {
				here, elsewhere, err := process.find(t.Context(), "lobby")
				assert.NoError(t, err)
				mu.Lock()
				defer mu.Unlock()
				if here != nil {
					found[here] = true
					elsewhere = address
				}
				owners[elsewhere] = true
			})
		}
	}
	requests.Wait()
	require.Len(t, found, 1)
	require.Len(t, owners, 1)

	for address, process := range processes {
		if owners[address] {
			require.NoError(t, process.close(t.Context()))
			delete(processes, address)
		}
	}
	for _, other := range processes {
		here, _, err := other.find(t.Context(), "lobby")
		require.NoError(t, err)
		assert.NotNil(t, here)
		require.NoError(t, other.close(t.Context()))
	}
}
