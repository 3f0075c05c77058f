// Command leader does a job in one of several processes, which is elected. If that process ends,
// the next one takes over.
//
// It needs a Redis, such as that of go run ./examples/redis. Start it in two terminals, each with
// its own -listen, and interrupt the one that leads.
package main

import (
	"context"
	"flag"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/bsm/redislock"
)

func main() {
	addr := flag.String("redis", "localhost:6379", "address of a Redis server, host:port")
	listen := flag.String("listen", ":8080", "address to serve /ready at")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()

	client := redis.NewClient(&redis.Options{
		Addr:                  *addr,
		ContextTimeoutEnabled: true,
		MaxIdleConns:          3, // a client for the election alone: see the checklist in docs/operating.md
	})
	hostname, _ := os.Hostname()
	locker := redislock.New(client).WithOptions(&redislock.Options{
		Logger:   slog.Default(),
		Metadata: hostname, // Election.Leader returns that of the leader
	})
	election := redislock.NewElection(locker, "lock:leader", 15*time.Second, nil)

	http.HandleFunc("/ready", func(w http.ResponseWriter, _ *http.Request) {
		select {
		case <-election.Decided():
		default:
			http.Error(w, "not known yet who leads", http.StatusServiceUnavailable)
		}
	})
	go func() { log.Println(http.ListenAndServe(*listen, nil)) }()

	// Serve stands for election again after a lost leadership. Run would end the candidacy.
	log.Println("ended:", election.Serve(ctx, lead))
}

// lead does the leader's work, one step a second, until ctx ends.
//
// Keep the steps short, because the next leader may begin during the last step if the leadership
// was lost. For long steps, pass on ctx itself, and let the next leader repeat them. If two steps
// at a time could do harm, give the election a FenceKey.
func lead(ctx context.Context) error {
	log.Println("leading")
	for ctx.Err() == nil {
		step(context.WithoutCancel(ctx)) // a step that has begun ends by itself, even after SIGTERM
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func step(ctx context.Context) {
	// Work for much less than the TTL.
}
