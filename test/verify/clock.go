package verify

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// clockAtStart is the time of the monotonic clock, which all processes of this machine share.
// startTime is the same moment by Go's clock.
var clockAtStart, startTime = readClock(), time.Now()

func readClock() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		panic(err) // cannot happen, because Linux always has this clock
	}
	return time.Duration(now.Nano())
}

// clock returns the time of the monotonic clock.
func clock() time.Duration {
	return onClock(time.Now())
}

// onClock converts a time to that of the monotonic clock.
func onClock(t time.Time) time.Duration {
	return clockAtStart + t.Sub(startTime)
}

// A hiccup is the shortest pause of this process or of Redis that may cost a watched lock.
const hiccup = lockTTL / 5

// A pulse tries something every few milliseconds, and records when it failed for longer than a
// hiccup.
type pulse struct {
	mu   sync.Mutex
	last time.Duration // when it last succeeded
	gap  time.Duration // when the last pause that was longer than a hiccup ended
}

func startPulse(stop <-chan struct{}, done *sync.WaitGroup, beat func() error) *pulse {
	p := &pulse{last: clock()}
	done.Go(func() {
		ticker := time.NewTicker(hiccup / 20)
		defer ticker.Stop()
		for {
			select {
			case <-stop:
				return
			case <-ticker.C:
				if beat() == nil {
					p.record(clock())
				}
			}
		}
	})
	return p
}

// record records a success at the time now.
func (p *pulse) record(now time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if now-p.last > hiccup {
		p.gap = now
	}
	p.last = now
}

// steadySince reports whether there has been no pause longer than a hiccup since the time from.
func (p *pulse) steadySince(from time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	return clock()-p.last <= hiccup && p.gap < from
}
