// Examples for the documentation.

package redislock_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/bsm/redislock"
)

// startRedis starts an embedded server, on which the examples run.
func startRedis() (addr string, stop func()) {
	server, err := miniredis.Run()
	if err != nil {
		log.Fatal(err)
	}
	return server.Addr(), server.Close
}

// connect stands for redis.NewClient with the address of your server.
func connect() (client *redis.Client, closeClient func()) {
	addr, stop := startRedis()
	client = redis.NewClient(&redis.Options{Addr: addr, ContextTimeoutEnabled: true})
	return client, func() {
		_ = client.Close()
		stop()
	}
}

func Example() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	locker := redislock.New(client)
	lock, err := locker.Obtain(ctx, "my-key", 10*time.Second, nil)
	if errors.Is(err, redislock.ErrNotObtained) {
		fmt.Println("somebody else has it")
		return
	} else if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)
	fmt.Println("I have the lock")

	_, err = locker.Obtain(ctx, "my-key", time.Second, nil)
	fmt.Println("a second caller:", err)

	if err := lock.Refresh(ctx, time.Minute, nil); err != nil {
		log.Fatal(err)
	}
	left, err := lock.TTL(ctx)
	fmt.Println("refreshed:", left > 10*time.Second, err)

	// Output:
	// I have the lock
	// a second caller: redislock: not obtained
	// refreshed: true <nil>
}

func ExampleClient_Obtain_retry() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	locker := redislock.New(client)
	first, err := locker.Obtain(ctx, "my-key", time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}
	time.AfterFunc(100*time.Millisecond, func() { _ = first.Release(ctx) })

	// Every 20 ms, 500 times at the most.
	second, err := locker.Obtain(ctx, "my-key", time.Minute, &redislock.Options{
		RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(20*time.Millisecond), 500),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer second.Release(ctx)
	fmt.Println("obtained once the first was released")

	// Output:
	// obtained once the first was released
}

func ExampleClient_Obtain_customDeadline() {
	client, closeClient := connect()
	defer closeClient()

	locker := redislock.New(client)
	first, err := locker.Obtain(context.Background(), "my-key", time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer first.Release(context.Background())

	// An endless strategy tries until the deadline. Without one it would try for
	// the TTL.
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err = locker.Obtain(ctx, "my-key", time.Minute, &redislock.Options{
		RetryStrategy: redislock.ExponentialBackoff(16*time.Millisecond, time.Second),
	})
	fmt.Println("not obtained by the deadline:", errors.Is(err, context.DeadlineExceeded))

	// Output:
	// not obtained by the deadline: true
}

func ExampleFairQueue() {
	client, closeClient := connect()
	defer closeClient()
	locker := redislock.New(client)
	ctx := context.Background()
	opt := &redislock.Options{RetryStrategy: redislock.FairQueue()}

	lock, err := locker.Obtain(ctx, "my-key", time.Minute, opt)
	if err != nil {
		log.Fatalln(err)
	}
	done := make(chan struct{})
	for i := range 3 {
		go func() {
			_ = locker.Do(ctx, "my-key", time.Minute, opt, func(context.Context) error {
				fmt.Println("waiter", i)
				return nil
			})
			done <- struct{}{}
		}()
		// For this example only: each asks after the one before it.
		for info := (redislock.Info{}); len(info.Waiters) <= i; time.Sleep(time.Millisecond) {
			if info, err = locker.Inspect(ctx, "my-key"); err != nil {
				log.Fatalln(err)
			}
		}
	}
	if err := lock.Release(ctx); err != nil {
		log.Fatalln(err)
	}
	for range 3 {
		<-done
	}

	// Output:
	// waiter 0
	// waiter 1
	// waiter 2
}

func ExampleTickWatchdog() {
	client, closeClient := connect()
	defer closeClient()

	// One watchdog may serve many locks. The context bounds the obtaining only: the
	// watchdog goes on.
	watchdog := redislock.NewTickWatchdog(100 * time.Millisecond)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	lock, err := redislock.New(client).Obtain(ctx, "my-key", 10*time.Second, &redislock.Options{
		Watchdog: watchdog,
		Logger:   slog.New(slog.NewTextHandler(os.Stderr, nil)),
	})
	if err != nil {
		log.Fatal(err)
	}

	for until := lock.ValidUntil(); !lock.ValidUntil().After(until); {
		time.Sleep(10 * time.Millisecond) // for this example only
	}
	fmt.Println("refreshed")
	fmt.Println("released:", lock.Release(context.Background()))

	// Output:
	// refreshed
	// released: <nil>
}

// A progressWatchdog keeps a lock only while its job reports progress. The lock of a job that has
// stalled expires, unless the job goes on before that. One value serves any number of locks, with
// one job for each key.
type progressWatchdog struct {
	ticks    *redislock.TickWatchdog // does the refreshing, and may serve other locks, too
	patience time.Duration           // a job has stalled after this time without progress

	// lastProgress returns when the job under the lock for key has last reported progress, or the
	// zero time. It must be safe for concurrent use.
	lastProgress func(key string) time.Time
}

// Start keeps the state of the lock in its own variables, and returns when ctx ends.
func (w progressWatchdog) Start(ctx context.Context, lock *redislock.Lock, ttl time.Duration) {
	obtained := time.Now()
	works := func() bool { return min(time.Since(obtained), time.Since(w.lastProgress(lock.Key()))) < w.patience }
	stalls := func() bool { return !works() }

	for ctx.Err() == nil {
		working, cancel := context.WithCancel(ctx)
		go func() {
			defer cancel()
			pollUntil(ctx, ttl/100, stalls)
		}()

		w.ticks.Start(working, lock, ttl)
		if working.Err() == nil {
			return // w.ticks was stopped
		}
		pollUntil(ctx, ttl/100, works)
	}
}

// Stop is empty, because a release ends the context of Start. w.ticks.Stop would end the refreshing
// of all locks.
func (progressWatchdog) Stop() {}

// pollUntil returns when condition is true, or ctx ends.
func pollUntil(ctx context.Context, interval time.Duration, condition func() bool) {
	for !condition() {
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return
		}
	}
}

// A job may take any time while it makes progress. If it hangs, it loses its lock, so that another
// process can take over.
func ExampleWatchdog() {
	client, closeClient := connect()
	defer closeClient()

	var progress sync.Map // the time of the last progress, by key
	opt := &redislock.Options{Watchdog: progressWatchdog{
		ticks:    redislock.NewTickWatchdog(0),
		patience: 500 * time.Millisecond, // longer than the slowest step of a job
		lastProgress: func(key string) time.Time {
			value, _ := progress.Load(key)
			last, _ := value.(time.Time)
			return last
		},
	}}

	const key = "lock:import"
	const ttl = time.Second // for this example only; take 15 seconds or more
	err := redislock.New(client).Do(context.Background(), key, ttl, opt, func(ctx context.Context) error {
		defer progress.Delete(key)
		for page := range 2 {
			fmt.Println("imported page", page)
			progress.Store(key, time.Now())
		}
		<-ctx.Done() // the source of the pages hangs
		return ctx.Err()
	})
	fmt.Println("lost:", errors.Is(err, redislock.ErrLockNotHeld))

	// Output:
	// imported page 0
	// imported page 1
	// lost: true
}

func ExampleClient_Do() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	locker := redislock.New(client)
	err := locker.Do(ctx, "my-key", time.Minute, nil, func(ctx context.Context) error {
		fmt.Println("working with the lock:", ctx.Err())
		return nil
	})
	fmt.Println("done:", err)

	// If the lock is lost the context of the work ends.
	opt := &redislock.Options{Watchdog: redislock.NewTickWatchdog(50 * time.Millisecond)}
	err = locker.Do(ctx, "my-key", time.Minute, opt, func(ctx context.Context) error {
		client.Del(ctx, "my-key") // as a restart of the server might
		<-ctx.Done()
		return ctx.Err()
	})
	fmt.Println(err)
	fmt.Println("lost:", errors.Is(err, redislock.ErrLockNotHeld))

	// Output:
	// working with the lock: <nil>
	// done: <nil>
	// redislock: lock not held: its key is gone or somebody else's: context canceled
	// lost: true
}

func ExampleLock_Done() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	lock, err := redislock.New(client).Obtain(ctx, "my-key", time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)
	if time.Until(lock.ValidUntil()) > 10*time.Second {
		fmt.Println("time enough for something short")
	}
	_ = lock.Refresh(ctx, 100*time.Millisecond, nil) // for this example only: it expires soon

	work := time.NewTimer(time.Minute)
	defer work.Stop()
	select {
	case <-work.C:
		fmt.Println("worked for a minute")
	case <-lock.Done():
		fmt.Println("the lock has expired: stop")
	}

	// Output:
	// time enough for something short
	// the lock has expired: stop
}

func ExampleLock_Context() {
	client, closeClient := connect()
	defer closeClient()

	lock, err := redislock.New(client).Obtain(context.Background(), "my-key", time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}
	ctx := lock.Context(context.Background())
	fmt.Println("while it is held:", ctx.Err())

	_ = lock.Release(context.Background())
	<-ctx.Done()
	fmt.Println("afterwards:", context.Cause(ctx))

	// Output:
	// while it is held: <nil>
	// afterwards: redislock: lock not held: released
}

func ExampleGetStats() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()
	before := redislock.GetStats()

	locker := redislock.New(client)
	lock, err := locker.Obtain(ctx, "my-key", time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}
	_, _ = locker.Obtain(ctx, "my-key", time.Minute, nil)
	_ = lock.Release(ctx)
	_ = lock.Release(ctx)

	// The counters are those of the process, since it started.
	now := redislock.GetStats()
	fmt.Println("obtained:", now.Obtain.Success-before.Obtain.Success)
	fmt.Println("held by somebody else:", now.Obtain.Failed-before.Obtain.Failed)
	fmt.Println("released:", now.Release.Success-before.Release.Success)
	fmt.Println("not held any more:", now.Release.Failed-before.Release.Failed)

	// Output:
	// obtained: 1
	// held by somebody else: 1
	// released: 1
	// not held any more: 1
}

// A resource that remembers the greatest fencing token it has seen can tell a holder from one whose
// lock has expired without its noticing.
func ExampleLock_FenceToken() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	greatest := int64(0)
	write := func(ctx context.Context) error {
		fence := redislock.FromContext(ctx).FenceToken()
		if fence < greatest {
			fmt.Printf("rejected: %d is older than %d\n", fence, greatest)
			return errors.New("a newer holder has written")
		}
		greatest = fence
		fmt.Println("accepted with", fence)
		return nil
	}

	locker := redislock.New(client)
	// The hash tag puts lock and counter in one slot of a Redis Cluster.
	opt := &redislock.Options{FenceKey: "{report}:fence"}
	err := locker.Do(ctx, "{report}", time.Minute, opt, func(slow context.Context) error {
		// This process is paused until its lock has expired, and another one writes meanwhile.
		client.Del(ctx, "{report}")
		if err := locker.Do(ctx, "{report}", time.Minute, opt, write); err != nil {
			return err
		}
		return write(slow)
	})
	fmt.Println("lost:", errors.Is(err, redislock.ErrLockNotHeld))

	// Output:
	// accepted with 2
	// rejected: 1 is older than 2
	// lost: true
}

func ExampleClient_ObtainMulti() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	locker := redislock.New(client)
	transfer, err := locker.ObtainMulti(ctx, []string{"account:1", "account:2"}, time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("obtained", transfer.Keys())

	_, err = locker.ObtainMulti(ctx, []string{"account:2", "account:3"}, time.Minute, nil)
	fmt.Println("both or none:", err)
	third, err := locker.Obtain(ctx, "account:3", time.Minute, nil)
	fmt.Println("obtained", third.Key(), err)

	fmt.Println(transfer.Release(ctx), third.Release(ctx))

	// Output:
	// obtained [account:1 account:2]
	// both or none: redislock: not obtained
	// obtained account:3 <nil>
	// <nil> <nil>
}

// A caller that knows the token of a lock can obtain it again, even in another process.
func ExampleOptions_token() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	locker := redislock.New(client)
	_, err := locker.Obtain(ctx, "job", time.Minute, &redislock.Options{Token: "worker-17;", Metadata: "step 1"})
	if err != nil {
		log.Fatal(err)
	}
	lock, err := locker.Obtain(ctx, "job", time.Minute, &redislock.Options{Token: "worker-17;", Metadata: "step 2"})
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)
	fmt.Println(client.Get(ctx, "job").Val())

	// Output:
	// worker-17;step 2
}

// With three independent servers, a lock survives the failure of one, and with five that of two.
func ExampleNewQuorum() {
	var nodes []redislock.RedisClient
	for range 3 {
		addr, stop := startRedis()
		defer stop()
		client := redis.NewClient(&redis.Options{
			Addr:                  addr,
			ContextTimeoutEnabled: true,

			// Do not repeat a command on a node that is down, because the other nodes are enough.
			MaxRetries:    -1,
			DialerRetries: 1,
		})
		defer client.Close()
		nodes = append(nodes, client)
	}
	locker := redislock.NewQuorum(nodes...)
	ctx := context.Background()

	lock, err := locker.Obtain(ctx, "my-key", time.Minute, &redislock.Options{MaxWait: 10 * time.Second})
	var node *redislock.NodeError
	if errors.As(err, &node) {
		log.Fatalf("no majority; one of those that failed is node %d: %v", node.Node, node.Err)
	} else if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)
	fmt.Println("held by a majority")

	// Output:
	// held by a majority
}

// On a Redis Cluster, keys that are locked together and their fencing counter share a {hash tag},
// so that they are in the same slot.
func ExampleNew_cluster() {
	addr, stop := startRedis()
	defer stop()
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:                 []string{addr}, // some of the nodes are enough
		ContextTimeoutEnabled: true,
	})
	defer client.Close()
	ctx := context.Background()

	keys := []string{"lock:{user:1}:mail", "lock:{user:1}:bill"}
	opt := &redislock.Options{FenceKey: "lock:{user:1}:fence"}
	lock, err := redislock.New(client).ObtainMulti(ctx, keys, time.Minute, opt)
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)
	fmt.Println("fencing token:", lock.FenceToken())

	// Output:
	// fencing token: 1
}

// story is an observer that tells what it sees.
type story struct{}

func (story) Begin(ctx context.Context, op redislock.Operation) (context.Context, func(redislock.Outcome)) {
	return ctx, func(outcome redislock.Outcome) {
		fmt.Println(op.Name, op.Keys, outcome.Result, "waited:", outcome.Waited > 0)
	}
}

func ExampleClient_WithObserver() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	locker := redislock.New(client).WithObserver(story{})
	lock, err := locker.Obtain(ctx, "my-key", time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}
	_, _ = locker.Obtain(ctx, "my-key", time.Minute, &redislock.Options{
		RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(20*time.Millisecond), 2),
	})
	if err := lock.Release(ctx); err != nil {
		log.Fatal(err)
	}

	// Output:
	// obtain [my-key] success waited: false
	// obtain [my-key] failed waited: true
	// hold [my-key] success waited: false
	// release [my-key] success waited: false
}

func ExampleOptions_maxWait() {
	client, closeClient := connect()
	defer closeClient()

	// The context of a job that runs until the program ends: it says nothing about how
	// long to wait. Nor shall the TTL.
	ctx := context.Background()
	locker := redislock.New(client)
	first, err := locker.Obtain(ctx, "my-key", time.Minute, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer first.Release(ctx)

	start := time.Now()
	_, err = locker.Obtain(ctx, "my-key", time.Minute, &redislock.Options{
		RetryStrategy: redislock.FairQueue(),
		MaxWait:       100 * time.Millisecond,
	})
	fmt.Println("not obtained in time:", errors.Is(err, context.DeadlineExceeded))
	fmt.Println("waited for less than the TTL:", time.Since(start) < 30*time.Second)

	// Output:
	// not obtained in time: true
	// waited for less than the TTL: true
}

func ExampleOptions_holdAtMost() {
	client, closeClient := connect()
	defer closeClient()

	// The watchdog would refresh the lock for as long as the process lives.
	opt := &redislock.Options{
		Watchdog:   redislock.NewTickWatchdog(0),
		HoldAtMost: time.Second,
	}
	err := redislock.New(client).Do(context.Background(), "my-key", time.Minute, opt, func(ctx context.Context) error {
		<-ctx.Done() // stuck, for example because a server does not answer
		return nil
	})
	fmt.Println("lost:", errors.Is(err, redislock.ErrLockNotHeld))

	// Output:
	// lost: true
}

// A slow service gets at most five calls at a time, from any number of processes.
//
// The calls are for requests whose HTTP clients give up after two seconds. MaxWait plus the work
// must be shorter than that, or next to no request is served in a rush. Only a background job may
// wait long.
//
// Use the same limit in all calls, because each compares the number of holders with its own. There
// are no weights. A caller without a Limit waits until it is alone.
func ExampleOptions_limit() {
	client, closeClient := connect()
	defer closeClient()
	locker := redislock.New(client).WithOptions(&redislock.Options{
		Limit:         5,
		Watchdog:      redislock.NewTickWatchdog(0),
		RetryStrategy: redislock.FairQueue(),   // the other calls wait for their turn,
		MaxWait:       1500 * time.Millisecond, // and leave the work half a second
	})

	var calls atomic.Int64
	render := func(context.Context) error {
		defer calls.Add(-1)
		if calls.Add(1) > 5 {
			return errors.New("too many calls")
		}
		time.Sleep(20 * time.Millisecond) // the service is slow
		return nil
	}

	var requests sync.WaitGroup
	for range 8 {
		requests.Go(func() {
			if err := locker.Do(context.Background(), "lock:renderer", 15*time.Second, nil, render); err != nil {
				fmt.Println("not rendered:", err)
			}
		})
	}
	requests.Wait()
	fmt.Println("all requests are served")

	// Output:
	// all requests are served
}

// withPlace runs work with a number from 0 to places-1, which no other caller has meanwhile. A
// semaphore lets the callers in, in order. Inside it, each takes the first free one of as many
// plain locks.
//
// withPlace is for background jobs, which may wait long. For a request, MaxWait plus the work must
// be shorter than its timeout, also if that is the HTTP client's.
func withPlace(
	ctx context.Context, locker *redislock.Client, key string, places int,
	work func(ctx context.Context, place int) error,
) error {
	const ttl = 15 * time.Second
	watchdog := redislock.NewTickWatchdog(0)
	inTurn := &redislock.Options{
		Limit:         places,
		RetryStrategy: redislock.FairQueue(),
		MaxWait:       time.Hour, // too long for a request
		Watchdog:      watchdog,
	}
	ifFree := &redislock.Options{Limit: 1, RetryStrategy: redislock.SkipIfTaken(), Watchdog: watchdog}

	return locker.Do(ctx, key, ttl, inTurn, func(ctx context.Context) error {
		for {
			for place := range places {
				ran := false
				err := locker.Do(ctx, fmt.Sprint(key, ":", place), ttl, ifFree, func(ctx context.Context) error {
					ran = true
					return work(ctx, place)
				})
				if ran || !errors.Is(err, redislock.ErrNotObtained) {
					return err
				}
			}
			// The number of a holder that has crashed may expire later than its turn.
			select {
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})
}

// Each job needs any one of four devices for itself.
func Example_numberedPlaces() {
	client, closeClient := connect()
	defer closeClient()
	locker := redislock.New(client)

	var devices [4]sync.Mutex
	use := func(_ context.Context, device int) error {
		if !devices[device].TryLock() {
			return fmt.Errorf("device %d is in use", device)
		}
		defer devices[device].Unlock()
		time.Sleep(10 * time.Millisecond) // the device is slow
		return nil
	}

	var jobs sync.WaitGroup
	for range 10 {
		jobs.Go(func() {
			if err := withPlace(context.Background(), locker, "devices", len(devices), use); err != nil {
				fmt.Println(err)
			}
		})
	}
	jobs.Wait()
	fmt.Println("all jobs are done")

	// Output:
	// all jobs are done
}

// Many may read a cache at a time, but nobody while it is rebuilt.
func ExampleOptions_shared() {
	client, closeClient := connect()
	defer closeClient()
	locker := redislock.New(client)
	ctx := context.Background()
	readers := &redislock.Options{Shared: true}

	first, err := locker.Obtain(ctx, "cache", time.Minute, readers)
	if err != nil {
		log.Fatalln(err)
	}
	second, err := locker.Obtain(ctx, "cache", time.Minute, readers)
	if err != nil {
		log.Fatalln(err)
	}
	fmt.Println("two read")
	_, err = locker.Obtain(ctx, "cache", time.Minute, nil)
	fmt.Println("rebuild:", err)

	_ = first.Release(ctx)
	_ = second.Release(ctx)
	rebuild, err := locker.Obtain(ctx, "cache", time.Minute, nil)
	if err != nil {
		log.Fatalln(err)
	}
	defer rebuild.Release(ctx)
	_, err = locker.Obtain(ctx, "cache", time.Minute, readers)
	fmt.Println("read:", err)

	// Output:
	// two read
	// rebuild: redislock: not obtained
	// read: redislock: not obtained
}

func ExampleInspect() {
	client, closeClient := connect()
	defer closeClient()
	locker := redislock.New(client)
	ctx := context.Background()

	lock, err := locker.Obtain(ctx, "printer", time.Minute, &redislock.Options{Limit: 2, Metadata: "job 1 on host-a"})
	if err != nil {
		log.Fatalln(err)
	}
	defer lock.Release(ctx)

	info, err := redislock.Inspect(ctx, client, "printer")
	if err != nil {
		log.Fatalln(err)
	}
	fmt.Printf("%d of %d places are taken, %d wait\n", len(info.Holders), info.Limit, len(info.Waiters))
	for _, holder := range info.Holders {
		fmt.Printf("%s for %v\n", strings.TrimPrefix(holder.Value, lock.Token()), holder.TTL.Round(time.Minute))
	}

	// Output:
	// 1 of 2 places are taken, 0 wait
	// job 1 on host-a for 1m0s
}

// One process locks an order, and puts the token into a job. A worker in another process does the
// job, and releases the lock. Read the comment of Options.Token before you set one.
func ExampleClient_ReleaseByToken() {
	client, closeClient := connect()
	defer closeClient()
	ctx := context.Background()

	// The TTL must be longer than the job waits and lasts. This lock has no watchdog and no
	// observer, because they expect the release in their own process.
	token := rand.Text() // after a failure, submit the job again with the same token
	_, err := redislock.Obtain(ctx, client, "lock:order:7", time.Hour, &redislock.Options{Token: token})
	if err != nil {
		log.Fatal(err)
	}

	// A second lock admits one worker at a time, in case the job is delivered twice.
	worker := redislock.New(client).WithOptions(&redislock.Options{Watchdog: redislock.NewTickWatchdog(0)})
	shipped := false // stands for a column in your database
	for range 2 {
		err := worker.Do(ctx, "lock:worker:7", 30*time.Second, nil, func(ctx context.Context) error {
			if !shipped {
				fmt.Println("shipping the order")
				shipped = true
			}
			err := worker.ReleaseByToken(ctx, "lock:order:7", token)
			if errors.Is(err, redislock.ErrLockNotHeld) {
				return nil // it was released before
			}
			return err
		})
		fmt.Println("delivered:", err)
	}

	// Output:
	// shipping the order
	// delivered: <nil>
	// delivered: <nil>
}
