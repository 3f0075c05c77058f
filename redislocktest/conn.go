package redislocktest

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// This file makes the two ends of a net.Pipe act like those of a TCP connection.

// errRefused is the error of a command during an outage, and after the end of the server. It is
// that of a dial, so the library knows that the command has not arrived, and has nothing to clean
// up. It has two layers, because go-redis removes one from the error of a handshake.
var errRefused = dialError(dialError(syscall.ECONNREFUSED))

func dialError(err error) error { return &net.OpError{Op: "dial", Net: "redislocktest", Err: err} }

// errReset is the error of a connection that is closed while its client waits for a reply.
var errReset error = &net.OpError{Op: "read", Net: "redislocktest", Err: syscall.ECONNRESET}

// A clientConn is the client's end of a connection.
//
// An outage only breaks it if the client uses it meanwhile. With TCP, go-redis notices that an idle
// connection was closed, and takes another one. With a pipe it could not, so calls would fail after
// the outage.
type clientConn struct {
	net.Conn
	down *atomic.Bool
}

func (c clientConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, ifClosed(err, errReset)
}

func (c clientConn) Write(b []byte) (int, error) {
	if c.down.Load() {
		_ = c.Close()
	}
	n, err := c.Conn.Write(b)
	return n, ifClosed(err, errRefused)
}

func (c clientConn) SetReadDeadline(t time.Time) error {
	return ifClosed(c.Conn.SetReadDeadline(t), errReset)
}

func (c clientConn) SetWriteDeadline(t time.Time) error {
	return ifClosed(c.Conn.SetWriteDeadline(t), errRefused)
}

// ifClosed replaces the errors of a closed pipe, which would look like those of a hook, with an
// error of the network.
func ifClosed(err, instead error) error {
	if err == io.ErrClosedPipe || err == io.EOF {
		return instead
	}
	return err
}

// A serverConn is the server's end of a connection. Its writes do not wait for the client, because
// that reads no reply before it has written a whole pipeline.
type serverConn struct {
	net.Conn

	// received is called when commands have arrived, before they run. A hook of miniredis would
	// also be called within scripts, where time must stand still.
	received func()

	mu      sync.Mutex
	unsent  []byte
	sending bool // a goroutine runs send
}

func (c *serverConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.received()
	}
	return n, err
}

func (c *serverConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.unsent = append(c.unsent, b...)
	if !c.sending {
		c.sending = true
		go c.send()
	}
	return len(b), nil
}

// send passes on what was written, until nothing is left.
func (c *serverConn) send() {
	for b := c.takeUnsent(); len(b) > 0; b = c.takeUnsent() {
		_, _ = c.Conn.Write(b) // if the connection is closed, Read reports that
	}
}

func (c *serverConn) takeUnsent() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()

	b := c.unsent
	c.unsent = nil
	c.sending = len(b) > 0
	return b
}
