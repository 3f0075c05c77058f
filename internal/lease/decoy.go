package lease

import (
	"sync/atomic"
	"time"
)

const (
	decoyLength = time.Second

	// decoyGap is the minimum time between two decoys. Each processor has its own timers, so one
	// decoy is not enough.
	decoyGap = 50 * time.Millisecond
)

// nextDecoy is the earliest time for another decoy, in nanoseconds since 1970.
var nextDecoy atomic.Int64

// SetDecoy sets a timer that fires in a second and does nothing, unless it has just set one. Call
// it before you set a timer that is usually stopped at once, and would fire later than that.
//
// To set the earliest timer of a processor, Go wakes another thread. That takes longer than all
// else that the library does for a lock. A timer behind a decoy is not the earliest.
func SetDecoy(now time.Time) {
	if now.UnixNano() >= nextDecoy.Load() {
		nextDecoy.Store(now.Add(decoyGap).UnixNano())
		time.AfterFunc(decoyLength, func() {})
	}
}
