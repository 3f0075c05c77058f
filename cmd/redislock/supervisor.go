//go:build unix

package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/bsm/redislock"
)

// A supervisor watches over the processes of the command while they hold the lock.
type supervisor struct {
	*runner
	child *child
	lock  *redislock.Lock
	guard *guard

	reason    string    // why the command had to end, or empty
	killed    bool      // SIGKILL was sent
	endedAt   time.Time // when the command itself has ended, or zero
	announced bool      // the user was told which processes keep the lock, unless -quiet is set
	impatient bool      // the user has typed a key since
}

// watchOver passes signals on to the child until the lock may be released. If the lock is about to
// end, or was lost, watchOver ends the child's processes and returns the reason.
func (r *runner) watchOver(c *child, lock *redislock.Lock, g *guard) (reason string) {
	s := &supervisor{runner: r, child: c, lock: lock, guard: g}
	lost := lock.Done()
	look := time.After(0)
	var poll <-chan time.Time
	for {
		var received os.Signal
		select {
		case <-c.changed:
			if !c.reap() {
				continue // ps has ended, and must not start again at once
			}
		case received = <-r.signals:
		case <-lost:
			lost = nil
		case <-look:
		case <-poll:
		}
		c.reap()

		// Decide about the lock before passing on the signal. This process may have been stopped
		// while the lock was lost, and then SIGCONT must not let the child continue.
		endedByItself := c.ended && !c.canceled && s.reason == ""
		if !endedByItself || c.keyed {
			look = time.After(time.Until(s.guardLock()))
		}
		if sig, ok := received.(syscall.Signal); ok && !s.killed {
			s.impatient = s.announced && c.isKey(sig)
			c.pass(sig)
		}
		if s.reason == "" && !s.announced { // otherwise all have been asked, and may be cleaning up
			c.spreadFatalSignal()
		}

		if c.ended {
			if !s.waitsForOthers() {
				return s.reason
			}
			poll = time.After(pollInterval)
		}
	}
}

// guardLock ends the command's processes if the lock demands it. It returns when to call it again.
func (s *supervisor) guardLock() (again time.Time) {
	if s.reason == "" && time.Until(s.lock.ValidUntil()) <= s.guard.grace {
		s.refresh(s.lock)
	}

	sig, again := s.guard.look(time.Now(), s.lock.ValidUntil())
	if sig != 0 && s.reason == "" {
		s.reason = s.whyEnded(s.lock)
	}
	switch sig {
	case syscall.SIGTERM:
		s.child.signal(everyProcess, sig, syscall.SIGCONT) // a stopped process could not handle it
	case syscall.SIGKILL:
		s.kill()
	}
	return again
}

// kill kills the command's processes, and says if that is not permitted.
func (s *supervisor) kill() {
	s.child.kill()
	if _, members := s.child.list(); !s.killed && slices.ContainsFunc(members, outOfReach) {
		say("cannot end the command, which runs as another user: it goes on although %s", s.reason)
	}
	s.killed = true
}

// waitsForOthers reports whether the lock is kept for other processes of a command that has ended.
func (s *supervisor) waitsForOthers() bool {
	if s.endedAt.IsZero() {
		s.endedAt = time.Now()
	}
	all, others := s.child.list()
	s.child.reap() // a child that has just ended is in no list, and must not count as unlisted
	inReach := slices.ContainsFunc(others, func(p proc) bool { return !outOfReach(p) })

	// A list misses a process that starts while it is made, but the kernel knows of every child.
	unlisted := len(others) == 0 && s.child.adopter != 0 && !s.child.childless
	mayAppear := unlisted && len(all) > 0
	state := aftermath{
		waited:    time.Since(s.endedAt),
		running:   len(others) > 0 || unlisted,
		canceled:  s.child.canceled,
		impatient: s.impatient,
		signaled:  len(s.signals) > 0,
		lockEnds:  s.reason != "",
		hopeless:  s.killed && !inReach && !mayAppear,
	}
	if s.child.keyed && !state.canceled && !state.lockEnds {
		others = slices.DeleteFunc(others, s.child.outlivesKey)
		state.canceled = len(others) > 0 || unlisted
	}

	switch state.next() {
	case stepRelease:
		return false
	case stepKill:
		s.kill()
		return false
	case stepAbandon:
		if len(others) > 0 || unlisted { // otherwise only daemons are left
			say("releasing the lock of %q without waiting for %s", s.key, describeProcesses(others))
		}
		return false
	case stepAnnounce:
		if !s.announced && !s.quiet {
			go s.announce(others, s.child.keyed) // a terminal that takes no output must not hold up the guard
		}
		s.announced = true
	}
	return true
}

// announce says for which processes the lock is kept. After a key, it says so at the terminal,
// because the user waits there, and the key may have ended the reader of standard error.
func (s *supervisor) announce(others []proc, keyed bool) {
	limit := "for up to a minute"
	if s.child.atTerminal {
		limit += " or until Ctrl-C (which may end these processes, too)"
	}

	show := say
	if keyed {
		show = sayAtTerminal
	}
	show("the command has ended; keeping the lock of %q %s, waiting for %s", s.key, limit, describeProcesses(others))
}

const (
	// pollInterval is how often the processes are listed while the lock is kept for them.
	pollInterval = 50 * time.Millisecond

	// signalDelay is how much later than the end of the command this process may learn of a signal
	// that both have received, as after Ctrl-C.
	signalDelay = 50 * time.Millisecond

	// announceAfter spares the user a line about processes that end at once.
	announceAfter = 250 * time.Millisecond

	// othersPatience is how long the lock is kept after the command has ended.
	othersPatience = time.Minute
)

// An aftermath is the state of things after the command itself has ended.
type aftermath struct {
	waited    time.Duration // since the command has ended
	running   bool          // other processes of the command still run
	canceled  bool          // a signal to this process has ended the command
	impatient bool          // the user has typed a key to end the wait
	signaled  bool          // a signal has arrived meanwhile, and is yet to be handled
	lockEnds  bool          // the command had to end because of the lock
	hopeless  bool          // SIGKILL has not reached the processes that are left
}

// A step is what to do in an aftermath.
type step int

const (
	stepRelease  step = iota // release the lock
	stepWait                 // keep the lock
	stepAnnounce             // keep the lock, and say for which processes
	stepAbandon              // release the lock, and say which processes go on
	stepKill                 // kill the processes, and release the lock
)

// next returns what to do.
func (a aftermath) next() step {
	byItself := !a.canceled && !a.lockEnds
	switch {
	case !a.running || a.hopeless || byItself && a.waited >= signalDelay && !a.signaled:
		return stepRelease
	case a.waited >= othersPatience && a.lockEnds:
		return stepKill
	case a.waited >= othersPatience, a.impatient && !a.lockEnds:
		return stepAbandon
	case a.waited >= announceAfter && !a.lockEnds && !a.signaled: // or that would count as impatience
		return stepAnnounce
	default:
		return stepWait
	}
}

// refresh tries once to refresh the lock before the command is ended. The watchdog may have missed
// its time only because this process was stopped, while Redis would have answered.
func (r *runner) refresh(lock *redislock.Lock) {
	ctx, cancel := context.WithTimeout(context.Background(), min(r.ttl/15, time.Second))
	defer cancel()
	_ = lock.Refresh(ctx, r.ttl, nil) // if it fails, the lock ends when it would have ended anyway
}

// whyEnded returns why the command has to end.
func (r *runner) whyEnded(lock *redislock.Lock) string {
	if cause := context.Cause(lock.Context(context.Background())); cause != nil {
		return fmt.Sprintf("the lock of %q was lost: %v", r.key, cause)
	}
	return fmt.Sprintf("the lock of %q was held only until %s", r.key, lock.ValidUntil().Format(timeOfDay))
}
