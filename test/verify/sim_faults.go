package verify

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// simStall is the maximum delay of a packet. The library expects delays of up to three seconds.
	simStall = 2900 * time.Millisecond

	// simKeepAlive is after how long without a packet a server ends a connection.
	simKeepAlive = 10 * time.Second
)

// A simFault disturbs a simulation until disturb returns.
type simFault struct {
	name    string
	disturb func(f simTarget)

	// harmless faults keep no command from its server for long, so no watched lock may be lost.
	harmless bool
}

// A simTarget is what a fault disturbs: some links, and a server.
type simTarget struct {
	*round
	links  []*simLink
	server *simServer
}

// change changes the links for a random time below most.
func (f simTarget) change(most time.Duration, start, end func(l *simLink)) {
	for _, link := range f.links {
		link.set(start)
	}
	time.Sleep(f.upTo(most))
	for _, link := range f.links {
		link.set(end)
	}
}

// each calls do with each connection of the links.
func (f simTarget) each(do func(c *simConn)) {
	for _, link := range f.links {
		link.each(do)
	}
}

// lose makes connections lose packets, in the directions that which returns for them. After a
// random time below most, it cuts these connections. Otherwise, an idle one would fail much later,
// when it is used again.
func (f simTarget) lose(most time.Duration, which func(c *simConn) (in, out bool)) {
	var lost []*simConn
	f.each(func(c *simConn) {
		in, out := which(c)
		if in {
			c.in.lose()
		}
		if out {
			c.out.lose()
		}
		if in || out {
			lost = append(lost, c)
		}
	})

	time.Sleep(f.upTo(most))
	for _, c := range lost {
		c.cut()
	}
}

// openConnections makes the clients of the links open at least n connections for commands, and n
// for pipelines, for which some versions of go-redis have a pool of their own.
func (f simTarget) openConnections(n int) {
	var pings sync.WaitGroup
	for _, link := range f.links {
		for range n {
			pings.Go(func() { link.user.Ping(context.Background()) })
			pings.Go(func() {
				_, _ = link.user.Pipelined(context.Background(), func(pipe redis.Pipeliner) error {
					return pipe.Ping(context.Background()).Err()
				})
			})
		}
	}
	pings.Wait()
}

// serve changes the server for up to five seconds.
func (f simTarget) serve(start, end func(s *simServer)) {
	f.server.set(start)
	time.Sleep(f.upTo(5 * time.Second))
	f.server.set(end)
}

// oneIn returns true with a probability of 1/n.
func (f simTarget) oneIn(n time.Duration) bool { return f.upTo(n) == 0 }

const clockSet = "server clock set"

var simFaults = []simFault{
	{name: "delay", disturb: func(f simTarget) {
		most := []time.Duration{20 * time.Millisecond, 300 * time.Millisecond, simStall}[f.upTo(3)]
		f.change(10*time.Second, func(l *simLink) { l.delay = most }, func(l *simLink) { l.delay = 0 })
		time.Sleep(most)
	}},
	{name: "some packets late", disturb: func(f simTarget) {
		f.change(10*time.Second, func(l *simLink) { l.lagging = true }, func(l *simLink) { l.lagging = false })
		time.Sleep(simStall)
	}},
	// Commands and replies overtake each other, as after a loss in TCP. Most of the rare orders of
	// events need that.
	{name: "connections stall", disturb: func(f simTarget) {
		f.each(func(c *simConn) {
			if f.oneIn(2) {
				c.out.stall(f.upTo(simStall))
			}
			if f.oneIn(4) {
				c.in.stall(f.upTo(simStall))
			}
		})
		time.Sleep(simStall)
	}},
	{name: "half-open connections", disturb: func(f simTarget) {
		in := f.oneIn(2)
		out := f.oneIn(2)
		f.lose(10*time.Second, func(*simConn) (bool, bool) { return in, out })
	}},
	{name: "connections cut", disturb: func(f simTarget) {
		f.each((*simConn).cut)
		f.change(3*time.Second, func(l *simLink) { l.refusing = true }, func(l *simLink) { l.refusing = false })
	}},
	{name: "server silent, or process paused", disturb: func(f simTarget) {
		most := []time.Duration{lockTTL, 10 * lockTTL}[f.upTo(2)]
		until := time.Now().Add(f.upTo(most))
		for _, link := range f.links {
			link.set(func(l *simLink) { l.heldUntil = later(l.heldUntil, until) })
		}
		time.Sleep(time.Until(until))
	}},
	{name: "commands refused", disturb: func(f simTarget) {
		refuses := f.refusal()
		f.serve(func(s *simServer) { s.refuses = refuses }, func(s *simServer) { s.refuses = nil })
	}},
	// Redis restarts, or a proxy closes the connections of a client. As with TLS, the client
	// notices that only when it uses a connection, and it may have many after a busy moment.
	{name: "idle connections closed", harmless: true, disturb: func(f simTarget) {
		if f.oneIn(2) {
			f.links = f.d.(*simulated).linksTo(f.server)
		}
		f.openConnections(maxIdle)
		f.each((*simConn).cut)
	}},
	{name: "a connection hangs", harmless: true, disturb: func(f simTarget) {
		found := false
		f.lose(5*time.Second, func(c *simConn) (bool, bool) {
			hangs := !found && !c.subscribes.Load()
			found = found || hangs
			return hangs, hangs
		})
	}},
	{name: "subscriptions hang", harmless: true, disturb: func(f simTarget) {
		f.lose(simKeepAlive, func(c *simConn) (bool, bool) { return c.subscribes.Load(), c.subscribes.Load() })
	}},
	{name: "messages late and doubled", harmless: true, disturb: func(f simTarget) {
		f.change(10*time.Second, func(l *simLink) { l.doubling = true }, func(l *simLink) { l.doubling = false })
	}},
	{name: "no permission on channels", harmless: true, disturb: func(f simTarget) {
		f.serve(func(s *simServer) { s.mute = true }, func(s *simServer) { s.mute = false })
	}},
	{name: "a process or its machine dies", harmless: true, disturb: func(f simTarget) {
		f.d.(*simulated).replace(f.round, f.oneOf(len(f.children)), f.oneIn(2))
	}},
	{name: "scripts flushed", harmless: true, disturb: func(f simTarget) { f.server.do("SCRIPT", "FLUSH") }},
	{name: clockSet, harmless: true, disturb: func(f simTarget) {
		by := f.upTo(20*time.Second) - 10*time.Second
		f.server.set(func(s *simServer) { s.clockOff += by })
	}},
}

// refusal returns a function that refuses commands of the library for one reason: all of them, only
// scripts, only others, or every second command.
func (f simTarget) refusal() func(command string) error {
	reason := errors.New([]string{
		"OOM command not allowed when used memory > 'maxmemory'.",
		"MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk.",
		"NOREPLICAS Not enough good replicas to write.",
		"WRONGPASS invalid username-password pair or user is disabled.",
		"ERR upstream failure", // of a proxy
	}[f.upTo(5)])

	which := f.upTo(4)
	n := 0
	return func(command string) error {
		n++
		script := command == "EVAL" || command == "EVALSHA"
		if which == 0 || which == 1 && script || which == 2 && !script || which == 3 && n%2 == 0 {
			return reason
		}
		return nil
	}
}

func (s *simulated) faults() []fault {
	// If a lock may have several holders, their TTLs depend on the server's clock.
	byClock := slices.ContainsFunc(s.chosen, func(s style) bool { return s.has("shared") || s.has("limited") })
	all := slices.DeleteFunc(slices.Clone(simFaults), func(f simFault) bool { return byClock && f.name == clockSet })
	harmless := slices.DeleteFunc(slices.Clone(all), func(f simFault) bool { return !f.harmless })
	return []fault{{name: "any", processes: 2, disturb: func(r *round) {
		s.storm(r, all, 40*time.Second, 1500*time.Millisecond)
		s.storm(r, harmless, 30*time.Second, 3*time.Second)

		// A server has to catch up with what clients have sent while it was silent. That must not
		// take long, although they repeat what it has not answered.
		if !eventually(func() bool { return !s.overloaded() }) {
			r.add(violation{keptBusy, "", clock(), "the servers still answer late"})
		}
	}}}
}

// storm starts faults for some time, with the given mean gap between them. It returns when all of
// them have ended.
func (s *simulated) storm(r *round, faults []simFault, lasts, gap time.Duration) {
	var current sync.WaitGroup
	for end := clock() + lasts; clock() < end; time.Sleep(r.upTo(2 * gap)) {
		fault := faults[r.oneOf(len(faults))]
		node := r.oneOf(len(s.servers))
		target := simTarget{
			round:  r,
			links:  s.pickLinks(r, node, fault.harmless),
			server: s.servers[node],
		}
		s.history.note("", "%s: %d links, server %d", fault.name, len(target.links), node)
		current.Go(func() {
			if !fault.harmless {
				s.troubles.Add(1)
				defer s.troubles.Add(-1)
			}
			fault.disturb(target)
		})
	}
	current.Wait()
}

// pickLinks returns all links of one client, all links of a node, or the link between the two.
func (s *simulated) pickLinks(r *round, node int, ofClient bool) []*simLink {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.forgetDeadLocked()
	client := s.links[r.oneOf(len(s.links))]
	reach := r.oneOf(3)
	switch {
	case ofClient || reach == 0:
		return client
	case reach == 1:
		return s.linksToLocked(node)
	default:
		return client[node : node+1]
	}
}

// linksTo returns the links of all clients to a server.
func (s *simulated) linksTo(server *simServer) []*simLink {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.forgetDeadLocked()
	return s.linksToLocked(slices.Index(s.servers, server))
}

func (s *simulated) linksToLocked(node int) []*simLink {
	var ofNode []*simLink
	for _, links := range s.links {
		ofNode = append(ofNode, links[node])
	}
	return ofNode
}

// forgetDeadLocked forgets the links of processes that have died.
func (s *simulated) forgetDeadLocked() {
	s.links = slices.DeleteFunc(s.links, func(links []*simLink) bool { return links[0].isUnplugged() })
}
