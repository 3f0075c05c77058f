package verify

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/scripts"
)

// A simHolder is a holder of a lock according to Redis.
type simHolder struct {
	kind
	value string
	left  time.Duration
	kept  bool // the lock was released, but stays taken for its minimum hold
}

// A simLock is all that Redis has of a lock.
type simLock struct {
	holders []simHolder
	expired []string           // holders that no longer count, but are still in the set
	queue   map[string]float64 // values of the waiters, and since when they wait
	waiters map[string]kind    // by value
	ends    [2]time.Duration   // TTLs of the lock's key, and of the key with several holders
}

// lock returns all that a server has of a lock.
func (s *simServer) lock(key string) simLock {
	s.letTimePass()
	holdersKey := redistest.Beside(key, "holders")
	lock := simLock{
		queue:   s.sortedSet(redistest.Beside(key, "queue")),
		waiters: make(map[string]kind),
		ends:    [2]time.Duration{s.redis.TTL(key), s.redis.TTL(holdersKey)},
	}
	for value := range lock.queue {
		fields := strings.Fields(s.redis.HGet(redistest.Beside(key, "waiters"), value))
		if len(fields) > 3 {
			lock.waiters[value] = kindOfLimit(fields[0])
		}
	}

	if !s.redis.Exists(key) {
		return lock
	}
	if value, _ := s.redis.Get(key); value != "" {
		value, kept := strings.CutSuffix(value, scripts.Released)
		lock.holders = []simHolder{{kind{Limit: 1}, value, lock.ends[0], kept}}
		return lock
	}

	now := time.Duration(s.clock().UnixNano())
	for member, until := range s.sortedSet(holdersKey) {
		member, kept := strings.CutSuffix(member, scripts.Released)
		limit, value, _ := strings.Cut(member, " ")
		left := time.Duration(until)*time.Microsecond - now
		switch {
		case strings.HasPrefix(member, "#"): // the fencing token of a holder
		case left <= 0:
			lock.expired = append(lock.expired, member)
		default:
			lock.holders = append(lock.holders, simHolder{kindOfLimit(limit), value, left, kept})
		}
	}
	return lock
}

// kindOfLimit returns the kind for a limit in Redis, which is 0 for readers.
func kindOfLimit(limit string) kind {
	n, _ := strconv.Atoi(limit)
	return kind{Shared: n == 0, Limit: n}
}

// sortedSet returns a copy of a sorted set. The SortedSet method of miniredis returns the set
// itself.
func (s *simServer) sortedSet(key string) map[string]float64 {
	members, _ := s.redis.ZMembers(key)
	scores, _ := s.redis.ZMScore(key, members...)
	set := make(map[string]float64)
	for i, score := range scores {
		set[members[i]] = score
	}
	return set
}

func (l simLock) kinds() []kind { return kindsOf(l.holders, func(h simHolder) kind { return h.kind }) }

// find returns the holder with a value.
func (l simLock) find(value string) (simHolder, bool) {
	i := slices.IndexFunc(l.holders, func(h simHolder) bool { return h.value == value })
	if i < 0 {
		return simHolder{}, false
	}
	return l.holders[i], true
}

// first returns the value of the first waiter in the queue, which must not be empty.
func (l simLock) first() string {
	return slices.MinFunc(slices.Collect(maps.Keys(l.queue)), func(a, b string) int {
		return cmp.Compare(l.queue[a], l.queue[b])
	})
}

// mixes reports whether a caller and the holders share a lock in different ways, as a reader and
// the holders of a semaphore do. Redis then refuses the caller.
func (l simLock) mixes(caller kind) bool {
	if len(l.holders) == 0 || l.holders[0].exclusive() || caller.exclusive() {
		return false
	}
	return caller.Shared != l.holders[0].Shared
}

// A simRun is a script that has run, and what Redis had of the lock before and after it.
type simRun struct {
	simScript
	now           time.Time // by the server's clock
	before, after simLock
	broken        func(format string, args ...any)
}

// caller returns the value of the caller that runs the script.
func (r simRun) caller() string { return r.args[0] }

// check checks that the script has admitted and removed holders by the rules.
func (r simRun) check() {
	removed := r.checkStayed()
	admitted := r.checkAdmitted()
	if admitted+removed > 0 && len(r.after.expired) > 0 {
		r.broken("expired holders are kept: %q", r.after.expired)
	}
	r.checkEnds()

	// No waiter gets the lock within the millisecond in which the holders have expired, but the key
	// has not.
	ending := len(r.after.holders) == 0 && r.after.ends[0] > 0
	if len(r.after.queue) > 0 && r.handsOver(removed) && !ending {
		first := r.after.first()
		if r.after.waiters[first].admits(r.after.kinds()) {
			r.broken("there is room for %q, who is the first in the queue", first)
		}
	}
}

// checkStayed checks that the script has only changed the caller's own place among the holders. It
// returns the number of holders that the script has removed.
func (r simRun) checkStayed() (removed int) {
	for _, holder := range r.before.holders {
		now, there := r.after.find(holder.value)
		byToken := r.name == "release_by_token" && strings.HasPrefix(holder.value, r.caller())
		own := holder.value == r.caller() || byToken
		switch {
		case own && !there && (r.name == "pass_on" || r.name == "release_by_token"):
			removed++
		case !there:
			r.broken("%q has lost its place", holder.value)
		case now.left != holder.left && !own:
			r.broken("%q had %v, and has %v", holder.value, holder.left, now.left)
		}
	}
	return removed
}

// checkEnds checks that the keys of a lock with several holders expire together with the last one.
func (r simRun) checkEnds() {
	var last time.Duration
	for i, holder := range r.after.holders {
		last = max(last, holder.left)
		if slices.ContainsFunc(r.after.holders[:i], func(other simHolder) bool { return other.value == holder.value }) {
			r.broken("two places for %q", holder.value)
		}
	}
	for _, ends := range r.after.ends {
		if last > 0 && !r.after.holders[0].exclusive() && (ends < last || ends > last+time.Millisecond) {
			r.broken("the keys end in %v, and the last holder in %v", r.after.ends, last)
		}
	}
}

// checkAdmitted checks the holders that the script has admitted, and returns their number.
func (r simRun) checkAdmitted() int {
	var admitted, stayed []simHolder
	for _, holder := range r.after.holders {
		if _, there := r.before.find(holder.value); there {
			stayed = append(stayed, holder)
		} else {
			admitted = append(admitted, holder)
		}
	}

	slices.SortFunc(admitted, func(a, b simHolder) int { return a.Limit - b.Limit })
	kinds := kindsOf(stayed, func(h simHolder) kind { return h.kind })
	for _, holder := range admitted {
		if !holder.admits(kinds) {
			r.broken("%q (%v) let in beside %v", holder.value, holder.kind, kinds)
		}
		kinds = append(kinds, holder.kind)
		r.checkTurn(holder)
	}
	return len(admitted)
}

// checkTurn checks that it was the turn of a holder that the script has admitted.
func (r simRun) checkTurn(holder simHolder) {
	since, waited := r.before.queue[holder.value]
	calls := holder.value == r.caller()
	if calls && !waited && r.name == "enqueue" && r.args[3] == "enqueue" {
		// The caller says how long it has been waiting. Redis has no entry, because the caller's
		// earlier commands have not arrived, or it has left the queue meanwhile.
		micros, _ := strconv.Atoi(r.args[4])
		since = float64(r.now.UnixMicro() - int64(micros))
		waited = micros > 0
	}

	switch {
	case r.name == "hold" && r.args[3] == "take" && calls: // without a queue
		return
	case r.name == "pass_on" && holder.kept && calls:
		return // the TTL of the lock has passed, but its minimum hold has not
	case !waited && (!calls || r.name != "enqueue"):
		r.broken("%q let in without having asked", holder.value)
	}
	for other, otherSince := range r.after.queue {
		if !waited || otherSince < since {
			r.broken("%q let in before %q", holder.value, other)
		}
	}
}

// handsOver reports whether the script has to admit the first waiter if there is room.
func (r simRun) handsOver(removed int) bool {
	switch r.name {
	case "hold":
		return false
	case "pass_on":
		return true
	case "release_by_token":
		return removed > 0
	}
	_, holds := r.before.find(r.caller())
	_, waits := r.before.queue[r.caller()]
	return !holds && !r.before.mixes(kindOfLimit(r.args[1])) && (waits || r.args[3] == "enqueue")
}

// runs runs a script, and checks what it does.
func (s *simulated) runs(on *simServer, script simScript, run func()) {
	key := script.keys[0]
	s.history.note(key, "server %d runs %s for %q", slices.Index(s.servers, on), script.name, script.args)
	s.noteHolders(script.keys)
	defer s.noteHolders(script.keys)

	if strings.HasPrefix(script.name, "exclusive/") || script.name == "inspect" { // no queue
		run()
		return
	}

	checked := simRun{
		simScript: script,
		before:    on.lock(key),
		broken: func(format string, args ...any) {
			what := fmt.Sprintf(format, args...)
			s.history.violated(badScript, key, fmt.Sprintf("%s for %q: %s", script.name, script.args[0], what))
		},
	}
	run()
	checked.now = on.clock()
	checked.after = on.lock(key)
	checked.check()
}
