package verify

import (
	"bufio"
	"crypto/sha1"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"

	redisserver "github.com/bsm/redislock/internal/server"
)

// A simServer is a Redis server in simulated time. Its TTLs pass exactly. Its clock, from which
// scripts get the time of day, may be set.
type simServer struct {
	redis *miniredis.Miniredis

	// runs is called for each script of a lock, and must call run to run the script. A SET that
	// takes a lock counts as a script.
	runs func(s *simServer, script simScript, run func())

	running sync.Mutex      // held while such a script or a SET that takes a lock runs
	inside  *server.Peer    // the sender of that command; guarded by mu
	known   map[string]bool // digests of scripts; guarded by running

	// passing is held while TTLs pass, so that no command runs before that is done.
	passing sync.Mutex
	passed  time.Time // until when TTLs have passed; guarded by passing

	mu        sync.Mutex
	busyUntil time.Time                  // when the server has answered all commands
	clockOff  time.Duration              // by which the server's clock is ahead
	mute      bool                       // users have no permission on channels
	refuses   func(command string) error // refuses commands of clients; may be nil
}

// A simScript is a run of one of the library's scripts, or of a SET that takes a lock.
type simScript struct {
	name       string // of its file
	keys, args []string
}

func digestOf(script string) string {
	digest := sha1.Sum([]byte(script))
	return hex.EncodeToString(digest[:])
}

// parseScript returns the script that a client runs. It panics if the library has no such script,
// because the simulation would not check it.
func parseScript(digest string, args []string) simScript {
	keys, _ := strconv.Atoi(args[0])
	for _, script := range redisserver.Scripts {
		if script.Digest() == digest {
			return simScript{script.Name, args[1 : 1+keys], args[1+keys:]}
		}
	}
	panic(fmt.Sprintf("script %s with arguments %q is none of the library's", digest, args))
}

func startSimServer(runs func(*simServer, simScript, func())) *simServer {
	s := &simServer{
		redis:  miniredis.NewMiniRedis(),
		runs:   runs,
		known:  make(map[string]bool),
		passed: time.Now(),
	}
	conn, err := s.redis.Dial() // starts it
	if err != nil {
		panic(err) // cannot fail
	}
	_ = conn.Close()
	s.redis.Server().SetPreHook(s.before)
	return s
}

// simCommandTime is how long a server takes for a command. It runs one after the other, so too many
// clients overload it.
const simCommandTime = 250 * time.Microsecond

// replied returns when the server sends the reply to a command that it has run now.
func (s *simServer) replied() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.busyUntil = later(s.busyUntil, time.Now()).Add(simCommandTime)
	return s.busyUntil
}

// backlog returns how long the server needs for the commands that it has already got.
func (s *simServer) backlog() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()

	return time.Until(s.busyUntil)
}

func (s *simServer) serve(conn net.Conn) { s.redis.Server().ServeConn(conn) }

// before is called before each command, also before those of scripts. It reports whether it has
// answered the command.
func (s *simServer) before(peer *server.Peer, command string, args ...string) bool {
	s.mu.Lock()
	mute := s.mute
	inside := s.inside == peer
	var refusal error
	if s.refuses != nil && !inside && ofClient(command, args) {
		refusal = s.refuses(command)
	}
	s.mu.Unlock()

	if !inside { // a script holds a mutex that letTimePass needs
		s.letTimePass()
	}
	if refusal != nil {
		peer.WriteError(refusal.Error())
		return true
	}
	if !inside && (ofClient(command, args) || command == "SCRIPT") && command != "SUBSCRIBE" {
		s.run(peer, command, args)
		return true
	}

	switch command {
	case "TIME":
		now := s.clock()
		peer.WriteLen(2)
		peer.WriteBulk(strconv.FormatInt(now.Unix(), 10))
		peer.WriteBulk(strconv.Itoa(now.Nanosecond() / 1000))
		return true
	case "SUBSCRIBE", "PUBLISH", "PUBSUB":
		if mute {
			peer.WriteError("NOPERM No permissions to access a channel")
			return true
		}
	}
	return false
}

// ofClient reports whether a client of the library has sent a command. Commands of scripts come
// from a peer of their own.
func ofClient(command string, args []string) bool {
	switch command {
	case "EVAL", "EVALSHA", "SUBSCRIBE":
		return true
	default:
		return takesBySet(command, args)
	}
}

// takesBySet reports whether a command is the SET that takes a lock. No script may put NX right
// after the value, because the server would then wait for itself.
func takesBySet(command string, args []string) bool {
	return command == "SET" && len(args) > 2 && strings.EqualFold(args[2], "nx")
}

// run runs a command while no other command runs, and no check looks at the locks.
func (s *simServer) run(peer *server.Peer, command string, args []string) {
	s.running.Lock()
	defer s.running.Unlock()

	run := func() { s.dispatchLocked(peer, command, args) }
	digest := args[0]
	switch command {
	case "EVAL":
		digest = digestOf(args[0])
		s.known[digest] = true
	case "SCRIPT": // only SCRIPT FLUSH is used
		clear(s.known)
	}
	switch {
	case takesBySet(command, args):
		s.runs(s, simScript{name: "exclusive/set", keys: args[:1], args: args[1:]}, run)
	case strings.HasPrefix(command, "EVAL") && s.known[digest]:
		s.runs(s, parseScript(digest, args[1:]), run)
	default: // the server refuses a script that it does not know
		run()
	}
}

func (s *simServer) dispatchLocked(peer *server.Peer, command string, args []string) {
	s.set(func(s *simServer) { s.inside = peer })
	s.redis.Server().Dispatch(peer, append([]string{command}, args...))
	s.set(func(s *simServer) { s.inside = nil })
}

// letTimePass makes TTLs pass.
func (s *simServer) letTimePass() {
	s.passing.Lock()
	defer s.passing.Unlock()

	if elapsed := time.Since(s.passed); elapsed > 0 {
		s.passed = s.passed.Add(elapsed)
		s.redis.FastForward(elapsed)
	}
}

// clock returns the time of day that scripts get.
func (s *simServer) clock() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()

	return time.Now().Add(s.clockOff)
}

func (s *simServer) set(change func(s *simServer)) {
	s.mu.Lock()
	defer s.mu.Unlock()

	change(s)
}

// do runs a command that no client has sent.
func (s *simServer) do(args ...string) {
	s.redis.Server().Dispatch(server.NewPeer(bufio.NewWriter(io.Discard)), args)
}
