package recipes

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/bsm/redislock"
)

// rooms keeps each room, such as a chat or a game, in the memory of one process. All other processes
// learn its address.
type rooms struct {
	locker   *redislock.Client
	watchdog *redislock.TickWatchdog // refreshes the locks of all rooms
	prefix   string                  // of the keys of the locks
	address  string                  // of this process

	mu   sync.Mutex
	here map[string]*room
}

// A room is in this process until its context ends. Then another process may open it anew, without
// what this one has in memory.
type room struct {
	ctx context.Context

	// The state of the room, such as its messages, goes here.
}

// roomTTL is how long the rooms of a process that has crashed cannot be opened.
const roomTTL = 10 * time.Second

// find returns a room of this process, or the address of the process that has the room. If none has
// it, find opens it here.
func (r *rooms) find(ctx context.Context, name string) (here *room, address string, err error) {
	for {
		if here := r.get(name); here != nil {
			return here, "", nil
		}

		// The mutex is free meanwhile, so an outage of Redis does not block the rooms that are here.
		lock, err := r.locker.Obtain(ctx, r.prefix+name, roomTTL, &redislock.Options{
			Metadata: r.address,
			Watchdog: r.watchdog,
		})
		if err == nil {
			return r.add(name, lock), "", nil
		}
		if !errors.Is(err, redislock.ErrNotObtained) {
			return nil, "", err
		}

		info, err := r.locker.Inspect(ctx, r.prefix+name)
		if err != nil {
			return nil, "", err
		}
		if len(info.Holders) > 0 && info.Holders[0].Metadata() != r.address {
			return nil, info.Holders[0].Metadata(), nil
		}

		// The room was just released, or another request opens it here.
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return nil, "", ctx.Err()
		}
	}
}

func (r *rooms) get(name string) *room {
	r.mu.Lock()
	defer r.mu.Unlock()
	if here := r.here[name]; here != nil && here.ctx.Err() == nil {
		return here
	}
	delete(r.here, name) // its lock was lost
	return nil
}

func (r *rooms) add(name string, lock *redislock.Lock) *room {
	r.mu.Lock()
	defer r.mu.Unlock()
	opened := &room{ctx: lock.Context(context.Background())}
	r.here[name] = opened
	return opened
}

// close releases all rooms, so that other processes can open them at once. Call it when the process
// ends, after http.Server.Shutdown and after all work in the rooms has returned. Shutdown waits
// neither for WebSockets nor for goroutines of your own. Stop those by the context of the process,
// because that of a room only ends with its lock.
func (r *rooms) close(ctx context.Context) error { return r.watchdog.Release(ctx) }
