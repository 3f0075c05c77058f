package verify

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
)

// simDistances has the times that a packet may take from a client to a server: in the same machine,
// zone, region or continent. Each client has a distance of its own to each server.
var simDistances = []time.Duration{
	50 * time.Microsecond,
	500 * time.Microsecond,
	2 * time.Millisecond,
	10 * time.Millisecond,
}

// A simLink connects a client to a server through connections in memory, whose packets take
// simulated time.
//
// While a goroutine waits for a mutex, simulated time stands still. So buffers are unbounded, and
// only channels are used to wait for something that takes time.
type simLink struct {
	server   *simServer
	user     *redis.Client
	distance time.Duration // a packet takes at least this time

	mu        sync.Mutex
	random    *rand.Rand
	conns     map[*simConn]struct{} // the client's ends
	delay     time.Duration         // maximum delay of a packet
	heldUntil time.Time             // packets that are sent before this time arrive then
	refusing  bool                  // the link refuses new connections
	lagging   bool                  // one in five packets arrives late
	doubling  bool                  // published messages arrive late, and twice
	unplugged bool                  // the link has ended for good
}

func newSimLink(server *simServer, seed uint64) *simLink {
	l := &simLink{
		server: server,
		random: rand.New(rand.NewPCG(seed, 0)),
		conns:  make(map[*simConn]struct{}),
	}
	l.distance = simDistances[l.random.IntN(len(simDistances))]
	return l
}

// dial connects or fails at once, because go-redis holds a mutex while it subscribes.
func (l *simLink) dial(context.Context, string, string) (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refusing || l.unplugged {
		return nil, &net.OpError{Op: "dial", Net: "sim", Err: syscall.ECONNREFUSED}
	}

	up := newSimStream(l)
	down := newSimStream(l)
	down.replies = true
	client := &simConn{in: down, out: up}
	l.conns[client] = struct{}{}
	l.server.serve(&simConn{in: up, out: down})
	return client, nil
}

// set changes the link.
func (l *simLink) set(change func(l *simLink)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(l)
}

func (l *simLink) isUnplugged() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.unplugged
}

// each calls do with each open connection.
func (l *simLink) each(do func(c *simConn)) {
	var conns []*simConn
	l.set(func(l *simLink) {
		for c := range l.conns {
			if c.in.isClosed() {
				delete(l.conns, c)
			} else {
				conns = append(conns, c)
			}
		}
	})
	for _, c := range conns {
		do(c)
	}
}

// unplug ends the link for good. It cuts the connections or, if silently is set, lets the server
// find out after a while. Before that, it refuses new ones, because clients reconnect at once.
func (l *simLink) unplug(silently bool) {
	l.set(func(l *simLink) { l.unplugged = true })
	l.each(func(c *simConn) {
		if silently {
			c.in.lose()
			c.out.lose()
			time.AfterFunc(simKeepAlive, c.cut)
		} else {
			c.cut()
		}
	})
}

// A journey is what happens to a packet.
type journey struct {
	arrives time.Time
	again   time.Duration // how much later a copy arrives, or 0 if there is none
	breaks  bool          // the connection breaks instead
}

// send returns the journey of a packet that is sent now. One reply in a thousand breaks its
// connection at any time, because no promise of the library depends on replies.
func (l *simLink) send(data []byte, isReply bool) journey {
	l.mu.Lock()
	defer l.mu.Unlock()

	left := time.Now()
	if isReply {
		left = l.server.replied()
	}
	var delay, again time.Duration
	if l.delay > 0 {
		delay = l.upToLocked(l.delay)
	}
	if l.lagging && l.upToLocked(5) == 0 {
		delay = l.upToLocked(simStall)
	}
	if l.doubling && bytes.HasPrefix(data[1:], []byte("3\r\n$7\r\nmessage\r\n")) {
		delay += l.upToLocked(time.Second)
		again = 1 + l.upToLocked(3*time.Second)
	}
	delay += l.distance + l.upToLocked(l.distance/4)
	return journey{
		arrives: later(left.Add(delay), l.heldUntil),
		again:   again,
		breaks:  isReply && l.upToLocked(1000) == 0,
	}
}

// upToLocked returns a random duration below d.
func (l *simLink) upToLocked(d time.Duration) time.Duration {
	return time.Duration(l.random.Int64N(int64(d)))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// A simStream is one direction of a connection.
type simStream struct {
	link    *simLink
	replies bool // the packets are replies of a server

	mu       sync.Mutex
	packets  []simPacket   // under way, in order
	written  int           // number of packets so far
	last     time.Time     // when the last packet arrives; later ones do not arrive before
	lost     bool          // packets that are written now are lost
	finished bool          // the writer has closed the stream; packets under way still arrive
	closed   bool          // the reader has closed the stream, or it was cut
	deadline time.Time     // for the reader
	news     chan struct{} // holds a token if the reader has to look again
}

type simPacket struct {
	data    []byte
	arrives time.Time
}

func newSimStream(l *simLink) *simStream {
	return &simStream{link: l, news: make(chan struct{}, 1)}
}

// set changes the stream, and makes its reader look again.
func (s *simStream) set(change func(s *simStream)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(s)
	select {
	case s.news <- struct{}{}:
	default:
	}
}

func (s *simStream) write(data []byte) (n int, err error) {
	sent := s.link.send(data, s.replies)
	s.set(func(s *simStream) {
		if s.closed || s.finished {
			err = syscall.EPIPE
			return
		}

		n = len(data)
		s.written++
		switch {
		case s.written == 1: // a handshake arrives at once, for the same reason as in dial
			s.packets = append(s.packets, simPacket{bytes.Clone(data), time.Now()})
		case sent.breaks:
			s.closed = true // packets under way are lost, too
		case !s.lost:
			s.last = later(s.last, sent.arrives)
			s.packets = append(s.packets, simPacket{bytes.Clone(data), s.last})
			if sent.again > 0 {
				s.last = s.last.Add(sent.again)
				s.packets = append(s.packets, simPacket{bytes.Clone(data), s.last})
			}
		}
	})
	return n, err
}

func (s *simStream) read(to []byte) (int, error) {
	for {
		n, wake, err := s.take(to)
		if n > 0 || err != nil {
			return n, err
		}

		var alarm <-chan time.Time
		if !wake.IsZero() {
			alarm = time.After(time.Until(wake))
		}
		select {
		case <-s.news:
		case <-alarm:
		}
	}
}

// take reads what has arrived. If that is nothing, wake is when to look again, unless there is news
// before. It is zero if there is no such time.
func (s *simStream) take(to []byte) (n int, wake time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	wake = s.deadline
	switch {
	case s.closed:
		return 0, wake, io.EOF
	case !wake.IsZero() && !now.Before(wake):
		return 0, wake, os.ErrDeadlineExceeded
	case len(s.packets) == 0:
		if s.finished && !s.lost {
			return 0, wake, io.EOF
		}
	case s.packets[0].arrives.After(now):
		arrives := s.packets[0].arrives
		if wake.IsZero() || arrives.Before(wake) {
			wake = arrives
		}
	default:
		first := &s.packets[0]
		n = copy(to, first.data)
		first.data = first.data[n:]
		if len(first.data) == 0 {
			s.packets = s.packets[1:]
		}
	}
	return n, wake, nil
}

// stall delays all packets that are written from now on until the duration has passed, as a loss
// and its retransmission do in TCP.
func (s *simStream) stall(duration time.Duration) {
	s.set(func(s *simStream) { s.last = later(s.last, time.Now().Add(duration)) })
}

// lose discards all packets that have not arrived yet, except a handshake.
func (s *simStream) lose() {
	s.set(func(s *simStream) {
		s.lost = true
		if s.written > 1 {
			s.packets = nil
		}
	})
}

func (s *simStream) close() { s.set(func(s *simStream) { s.closed = true }) }

func (s *simStream) isClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closed
}

// A simConn is one end of a connection.
type simConn struct {
	in, out    *simStream
	subscribes atomic.Bool
}

func (c *simConn) Read(to []byte) (int, error)      { return c.in.read(to) }
func (c *simConn) LocalAddr() net.Addr              { return simAddr{} }
func (c *simConn) RemoteAddr() net.Addr             { return simAddr{} }
func (c *simConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *simConn) SetWriteDeadline(time.Time) error { return nil } // no write takes time

func (c *simConn) SetReadDeadline(t time.Time) error {
	c.in.set(func(s *simStream) { s.deadline = t })
	return nil
}

func (c *simConn) Write(data []byte) (int, error) {
	if bytes.Contains(data, []byte("\r\nsubscribe\r\n")) {
		c.subscribes.Store(true)
	}
	return c.out.write(data)
}

// Close closes this end. Packets that it has written still arrive.
func (c *simConn) Close() error {
	c.in.close()
	c.out.set(func(s *simStream) { s.finished = true })
	return nil
}

// cut ends the connection for both sides. Packets under way are lost.
func (c *simConn) cut() {
	c.in.close()
	c.out.close()
}

// A simAddr is the address of everything. It is never dialed, but go-redis looks up a host name,
// and a DNS lookup in simulated time breaks later ones.
type simAddr struct{}

func (simAddr) Network() string { return "sim" }
func (simAddr) String() string  { return "127.0.0.1:0" }
