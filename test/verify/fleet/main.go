// Command fleet is a process of a service that uses locks of all kinds. It is built with the
// library of this tree and with that of an earlier version, whose processes then share the locks.
// So it may only use what both have.
//
// Its arguments are a number for the process, the address of a server, and those of the nodes of a
// quorum. For each lock, it writes a line of JSON with what it did, until standard input ends.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"
	"golang.org/x/sys/unix"
)

const (
	ttl     = time.Second
	patient = 20 * time.Second
	atLeast = 20 * time.Millisecond
)

// A turn is a part of the type of that name in package verify, with the same JSON.
type turn struct {
	Worker     int
	Key        string
	Shared     bool
	Limit      int
	Obtain     call
	Refused    bool
	Token      string
	Fence      int64
	ValidUntil time.Duration
	Release    call
}

type call struct {
	From, To time.Duration
	Err      string
}

// clock returns the time of the monotonic clock, which all processes of a machine share.
func clock() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		panic(err) // cannot happen, because Linux always has this clock
	}
	return time.Duration(now.Nano())
}

type process struct {
	number   int
	watchdog *redislock.TickWatchdog

	mu     sync.Mutex
	output *json.Encoder
}

func (p *process) note(t turn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.output.Encode(t)
}

func main() {
	number, _ := strconv.Atoi(os.Args[1])
	p := &process{
		number:   number,
		watchdog: redislock.NewTickWatchdog(0),
		output:   json.NewEncoder(os.Stdout),
	}

	var clients []redislock.RedisClient
	for _, addr := range os.Args[2:] {
		clients = append(clients, redis.NewClient(&redis.Options{Addr: addr, ContextTimeoutEnabled: true}))
	}
	one := redislock.New(clients[0])
	quorum := redislock.NewQuorum(clients[1:]...)

	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, strategy := range []string{"polling", "fair"} {
		for kind, opt := range map[string]redislock.Options{
			"plain":    {},
			"watched":  {Watchdog: p.watchdog},
			"fenced":   {FenceKey: "fence:" + strategy},
			"limited":  {Limit: 3},
			"shared":   {Shared: true},
			"at least": {HoldAtLeast: atLeast},
			"token":    {Token: fmt.Sprintf("process %04d", number)},
		} {
			if kind == "token" && strategy == "fair" {
				continue // they poll
			}
			running.Go(func() { p.work(ctx, one, strategy, kind+", "+strategy, opt) })
		}
		running.Go(func() { p.work(ctx, quorum, strategy, "quorum, "+strategy, redislock.Options{}) })
	}
	running.Go(func() { p.several(ctx, one) })
	running.Go(func() { p.campaign(ctx, one) })

	_, _ = io.Copy(io.Discard, os.Stdin)
	stop()
	running.Wait()
	p.watchdog.Stop()
}

func retrying(strategy string) redislock.RetryStrategy {
	if strategy == "fair" {
		return redislock.FairQueue()
	}
	return redislock.LinearBackoff(5 * time.Millisecond)
}

// work takes the lock of one key again and again. If the lock may have several holders, one call in
// five wants to be the only one.
func (p *process) work(ctx context.Context, locker *redislock.Client, strategy, key string, opt redislock.Options) {
	for ctx.Err() == nil {
		opt := opt
		opt.RetryStrategy = retrying(strategy)
		if rand.N(5) == 0 {
			opt.Shared = false
			opt.Limit = 0
		}
		p.turn(ctx, &opt, []string{key}, func(ctx context.Context) (*redislock.Lock, error) {
			return locker.Obtain(ctx, key, ttl, &opt)
		})
	}
}

// several takes two of three keys, in any order.
func (p *process) several(ctx context.Context, locker *redislock.Client) {
	for ctx.Err() == nil {
		keys := []string{"several a", "several b", "several c"}
		rand.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
		opt := &redislock.Options{RetryStrategy: retrying("polling")}
		p.turn(ctx, opt, keys[:2], func(ctx context.Context) (*redislock.Lock, error) {
			return locker.ObtainMulti(ctx, keys[:2], ttl, opt)
		})
	}
}

// turn obtains a lock, holds it for a moment, releases it, and writes that for each of its keys.
func (p *process) turn(
	ctx context.Context, opt *redislock.Options, keys []string,
	obtain func(ctx context.Context) (*redislock.Lock, error),
) {
	waiting, cancel := context.WithTimeout(ctx, patient)
	defer cancel()

	t := turn{
		Worker: p.number,
		Shared: opt.Shared,
		Limit:  opt.Limit,
		Obtain: call{From: clock()},
	}
	lock, err := obtain(waiting)
	t.Obtain.To = clock()
	if err != nil {
		t.Obtain.Err = err.Error()
		t.Refused = ctx.Err() != nil
	} else {
		t.hold(lock, opt)
	}

	for _, key := range keys {
		t.Key = key
		p.note(t)
	}
	time.Sleep(rand.N(4 * time.Millisecond))
}

// hold holds a lock for a moment, and releases it.
func (t *turn) hold(lock *redislock.Lock, opt *redislock.Options) {
	t.Token = lock.Token()
	t.Fence = lock.FenceToken()
	select {
	case <-lock.Done():
	case <-time.After(rand.N(4 * time.Millisecond)):
	}

	t.ValidUntil = clock() + time.Until(lock.ValidUntil())
	t.Release.From = clock()
	if err := lock.Release(context.Background()); err != nil {
		t.Release.Err = err.Error()
	}
	t.Release.To = clock()

	if opt.HoldAtLeast > 0 { // the lock stays taken until then, as if it had not been released
		t.ValidUntil = max(t.Release.From, t.Obtain.From+opt.HoldAtLeast)
		t.Release = call{}
	}
}

// campaign is a candidate that leads again and again, for a moment.
func (p *process) campaign(ctx context.Context, locker *redislock.Client) {
	for ctx.Err() == nil {
		t := turn{Worker: p.number, Key: "election", Obtain: call{From: clock()}}
		t.Token = fmt.Sprint(p.number, " at ", t.Obtain.From)
		err := redislock.NewElection(locker, t.Key, ttl, nil).Run(ctx, func(leading context.Context) error {
			t.Obtain.To = clock()
			select {
			case <-leading.Done():
			case <-time.After(rand.N(10 * time.Millisecond)):
			}
			t.ValidUntil = clock()
			return nil
		})
		if err != nil {
			t.Obtain.Err = err.Error()
			t.Refused = ctx.Err() != nil
			t.Token = ""
		}
		p.note(t)
	}
}
