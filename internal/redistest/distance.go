package redistest

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Distance delays all that its connections carry by half of a round trip in each direction.
// Unlike a Hook, it delays handshakes and messages, too. It works in simulated time.
type Distance struct {
	RoundTrip time.Duration

	hangsUntil atomic.Int64 // in nanoseconds since 1970
}

// Hang holds up all packets for the time length.
func (d *Distance) Hang(length time.Duration) { d.hangsUntil.Store(time.Now().Add(length).UnixNano()) }

// Away puts the distance between a client and its server. Pass it to Another.
func (d *Distance) Away(o *redis.Options) {
	dial := o.Dialer
	o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		far, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}

		near, middle := net.Pipe()
		go d.carry(middle, far)
		go d.carry(far, middle)
		return near, nil
	}
}

// carry copies one direction of a connection, until from is closed.
func (d *Distance) carry(from, to net.Conn) {
	type packet struct {
		data    []byte
		arrives time.Time
	}
	packets := make(chan packet, 256)
	defer close(packets)
	go func() {
		defer to.Close()
		for p := range packets {
			time.Sleep(time.Until(p.arrives))
			time.Sleep(time.Until(time.Unix(0, d.hangsUntil.Load())))
			_, _ = to.Write(p.data) // if to is closed, the other direction closes from
		}
	}()

	buffer := make([]byte, 8192)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		packets <- packet{bytes.Clone(buffer[:n]), time.Now().Add(d.RoundTrip / 2)}
	}
}
