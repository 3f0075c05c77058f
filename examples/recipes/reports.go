package recipes

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"time"

	"github.com/bsm/redislock"
)

// reportTTL is how long a report stays locked if this process dies. While the process lives, the
// watchdog refreshes the lock, so it may take longer to make a report.
const reportTTL = 15 * time.Second

// reports serves POST /reports/{id}. Only one request at a time makes a given report, whichever
// process receives it.
//
// To answer first and work later, call Obtain in the handler, and work with
// lock.Context(context.WithoutCancel(request.Context())) in a goroutine for which main waits.
type reports struct {
	locker   *redislock.Client
	watchdog redislock.Watchdog // one for all requests
	prefix   string             // of the keys of the locks
	create   func(ctx context.Context, id string) error

	// timeout limits the whole request. Without a limit, a request that hangs would keep its lock
	// forever, because the watchdog refreshes it. Keep it below the HTTP client's timeout.
	timeout time.Duration

	// inTurn is set if a second request is served after the first. Otherwise it is refused at once,
	// instead of making the report again.
	inTurn bool
}

func (r *reports) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	// The context of the request ends when the client goes away.
	ctx, cancel := context.WithTimeout(request.Context(), r.timeout)
	defer cancel()

	opt := &redislock.Options{Watchdog: r.watchdog}
	if r.inTurn {
		// If too many requests come, each gets its turn at the end of its wait. So MaxWait has to
		// leave the work its time before the deadline.
		opt.RetryStrategy = redislock.FairQueue()
		opt.MaxWait = r.timeout / 4
	}

	id := request.PathValue("id")
	var done, tooLong bool
	var failed error
	err := r.locker.Do(ctx, r.prefix+id, reportTTL, opt, func(ctx context.Context) error {
		failed = r.create(ctx, id) // this ctx also ends if the lock is lost
		done = failed == nil
		tooLong = ctx.Err() == context.DeadlineExceeded // not if Redis uses up the time
		return failed
	})

	switch {
	case done: // even if the lock was lost, because a second request would repeat the work
		fmt.Fprintf(w, "report %s is done\n", id)
	case request.Context().Err() != nil: // the client has gone away
	case tooLong:
		http.Error(w, "making this report took too long", http.StatusGatewayTimeout)
	case errors.Is(err, redislock.ErrLockNotHeld):
		unavailable(w, "the lock was lost")
	case failed != nil:
		log.Printf("making report %q: %v", id, failed) // clients must not see the details
		http.Error(w, "internal error", http.StatusInternalServerError)
	case errors.Is(err, redislock.ErrNotObtained):
		w.Header().Set("Retry-After", "1")
		http.Error(w, "somebody else is making this report", http.StatusConflict)
	default: // Redis has failed
		unavailable(w, "locks are not available")
	}
}

func unavailable(w http.ResponseWriter, why string) {
	w.Header().Set("Retry-After", "5")
	http.Error(w, why, http.StatusServiceUnavailable)
}
