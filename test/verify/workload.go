package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/server"
)

const (
	lockTTL  = time.Second     // short, so that faults outlast it
	longTTL  = 2 * time.Minute // so that a lock without a holder outlasts the round
	patience = lockTTL / 2     // how long a client waits for a reply
)

const alsoLongTTLs, onlyShortTTLs = true, false

// A style is a way of using locks. Its name says which options it has. Each style has keys of its
// own.
type style struct {
	name string
	keys int

	// replicas is the number of replicas that must confirm the lock. It is that of all replicas, so
	// that a failover cannot lose the lock.
	replicas int

	// callers is the number of workers for each key if they are a crowd. They share the clients of
	// this process, or all of them use the first one. Other styles have one worker for each client.
	callers int

	// meet is set if all workers call at the same moment, again and again after this time.
	meet time.Duration
}

func (s style) key(i int) string { return fmt.Sprintf("%s %d", s.name, i%s.keys) }

func (s style) has(option string) bool { return strings.Contains(s.name, option) }

// workersOf returns how many workers a client has for each key.
func (s style) workersOf(client int) int {
	switch {
	case s.callers == 0:
		return 1
	case s.has("one client") && client == 0:
		return s.callers
	case !s.has("one client") && client < clients:
		return s.callers / clients
	default:
		return 0
	}
}

// A workload is a set of clients that obtain, hold, refresh and release locks of all styles, and
// record what they see.
type workload struct {
	note     func(turn)
	clients  []client
	pinger   client // has no workers
	watchdog *redislock.TickWatchdog
	long     bool            // some locks have a long TTL
	moment   time.Duration   // most locks are held for up to four moments
	ctx      context.Context // ends when the workers should
	stop     context.CancelFunc
	workers  sync.WaitGroup
	still    chan struct{} // stops the pulses
	pulses   sync.WaitGroup
	running  *pulse // of this process
	answered *pulse // of Redis
}

// startWorkload starts the workers of some clients for each key of the styles. The clients are
// numbered from first.
func startWorkload(d service, first, clients int, seed uint64, long bool, note func(turn)) *workload {
	w := &workload{
		note:     note,
		watchdog: redislock.NewTickWatchdog(0),
		long:     long,
		moment:   d.moment(),
		still:    make(chan struct{}),
	}
	w.ctx, w.stop = context.WithCancel(context.Background())

	w.pinger = d.connect()
	w.clients = append(w.clients, w.pinger)
	w.running = startPulse(w.still, &w.pulses, func() error { return nil })
	w.answered = startPulse(w.still, &w.pulses, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), hiccup)
		defer cancel()
		return w.pinger.answers(ctx)
	})

	for i := first; i < first+clients; i++ {
		client := d.connect()
		w.clients = append(w.clients, client)
		for s, style := range d.styles() {
			for k := range style.keys {
				for c := range style.workersOf(i) {
					const apart = 100 // difference between the numbers of two workers of a client
					random := rand.New(rand.NewPCG(seed, uint64((i*1000+s*100+k)*1000+c)))
					w.startWorker(i+c*apart, client, style, k, random)
				}
			}
		}
	}
	return w
}

// startWorker starts a worker for the key k of a style.
func (w *workload) startWorker(number int, client client, style style, k int, random *rand.Rand) {
	worker := &worker{
		workload: w,
		number:   number,
		client:   client,
		style:    style,
		keys:     []string{style.key(k)},
		random:   random,
	}
	if style.has("several") {
		worker.keys = append(worker.keys, style.key(k+1))
	}
	w.workers.Go(worker.work)
}

// end makes the workers end their turns, and waits for them.
func (w *workload) end() {
	w.stop()
	w.workers.Wait()
	close(w.still)
	w.pulses.Wait()
	w.watchdog.Stop()
}

// close closes the clients.
func (w *workload) close() {
	for _, client := range w.clients {
		client.close()
	}
}

// A worker takes one lock again and again.
type worker struct {
	*workload
	number   int
	client   client
	style    style
	keys     []string // taken together
	random   *rand.Rand
	accepted bool   // Redis has accepted the client before
	token    string // custom token, or "" if the next call needs a new one
}

func (w *worker) upTo(d time.Duration) time.Duration { return time.Duration(w.random.Int64N(int64(d))) }

func (w *worker) seldom() bool { return w.random.IntN(40) == 0 }

func (w *worker) work() {
	for w.ctx.Err() == nil {
		if w.style.meet > 0 && !server.Sleep(w.ctx, w.style.meet-clock()%w.style.meet) {
			return
		}
		opt := w.options()
		turn := &turn{Worker: w.number, Key: w.keys[0], kind: kindOf(opt)}
		if w.style.has("election") {
			w.campaign(turn, opt)
		} else {
			w.turn(turn, opt)
		}
		for _, turn.Key = range w.keys {
			w.note(*turn)
		}

		time.Sleep(w.upTo(4 * w.moment))
		if turn.Obtain.Err != "" && !turn.Refused {
			// Redis has failed. The workers should not all return at once when it is back.
			time.Sleep(w.upTo(lockTTL / 20))
		}
	}
}

// options returns the options of the next call. If the lock may have several holders, one call in
// five wants to be the only one.
func (w *worker) options() *redislock.Options {
	opt := &redislock.Options{
		RetryStrategy: redislock.LinearBackoff(10 * w.moment),
		MinReplicas:   w.style.replicas,
	}
	alone := w.random.IntN(5) == 0
	switch {
	case alone:
	case w.style.has("shared"):
		opt.Shared = true
	case w.style.has("limited"):
		opt.Limit = 2 + w.random.IntN(2)
	}

	switch {
	case w.style.has("skip"):
		opt.RetryStrategy = redislock.SkipIfTaken()
	case w.style.has("once"):
		opt.RetryStrategy = nil
	case w.style.has("crowd"):
		opt.RetryStrategy = nil
		opt.MaxWait = w.style.meet * 2 / 3
	case w.style.has("fair"):
		opt.RetryStrategy = redislock.FairQueue()
	case !w.style.has("election") && w.random.IntN(5) > 0: // others do not wait through outages
		opt.MaxWait = lockTTL + w.upTo(10*lockTTL)
	}

	if w.style.has("fenced") {
		opt.FenceKey = "{" + w.keys[0] + "}:fence"
	}
	if w.style.has("watched") {
		opt.Watchdog = w.watchdog
	}
	if w.style.has("intervals") { // many are shorter than a round trip
		opt.Watchdog = redislock.NewTickWatchdog(lockTTL >> (2 + w.random.IntN(6)))
	}
	if w.style.has("bound") {
		opt.HoldAtLeast = 4 * w.moment
		opt.HoldAtMost = lockTTL * 5 / 4
	}
	if w.style.has("token") {
		if w.token == "" {
			w.token = fmt.Sprintf("worker %d, token %016x", w.number, w.random.Uint64())
		}
		opt.Token = w.token
	}
	return opt
}

// beat is the interval at which hurried workers release their locks. Most of them give up at about
// these moments, too, so their time ends around a handover.
const beat = lockTTL / 4

func untilBeat() time.Duration { return beat - clock()%beat }

// waiting returns the context of a call that obtains a lock. Most contexts leave enough time. A
// hurried call may get a MaxWait in opt instead, because only then does it keep a late handover.
func (w *worker) waiting(opt *redislock.Options) (context.Context, context.CancelFunc) {
	if w.style.has("crowd") {
		return context.WithCancel(w.ctx)
	}
	if w.style.has("hurried") && w.random.IntN(4) > 0 {
		const around = 20 * time.Millisecond // the longest round trip
		wait := untilBeat() + beat - around + w.upTo(2*around)
		if w.random.IntN(3) == 0 {
			return context.WithTimeout(w.ctx, wait)
		}
		opt.MaxWait = wait
		return context.WithCancel(w.ctx)
	}

	switch w.random.IntN(20) {
	case 0, 1:
		return context.WithTimeout(w.ctx, w.upTo(100*time.Millisecond))
	case 2:
		ctx, cancel := context.WithCancel(w.ctx)
		time.AfterFunc(w.upTo(lockTTL*3/4), cancel) // well before any other limit of the call
		return ctx, cancel
	case 3:
		return context.WithCancel(w.ctx)
	default:
		return context.WithTimeout(w.ctx, 5*lockTTL)
	}
}

// turn obtains, holds and releases one lock.
func (w *worker) turn(t *turn, opt *redislock.Options) {
	ctx, cancel := w.waiting(opt)
	defer cancel()

	// A call with a custom token that fails leaves its lock behind, so that has a short TTL.
	ttl := lockTTL
	if w.long && opt.Token == "" && w.random.IntN(4) == 0 {
		ttl = longTTL
	}

	lock := w.obtain(ctx, t, ttl, opt)
	if lock != nil {
		w.accepted = true
		w.hold(ctx, t, lock, ttl, opt)
	}
}

// record makes a call. If it fails or is slow, the worker needs a new token, because a late command
// might affect the next lock of the old one.
func (w *worker) record(do func() error) call {
	c := call{From: clock()}
	err := do()
	c.To = clock()

	if err != nil {
		c.Err = err.Error()
	}
	if err != nil || c.To-c.From > hiccup {
		w.token = ""
	}
	return c
}

// obtain obtains a lock. It returns nil if the call fails, after checking that it had a reason.
func (w *worker) obtain(ctx context.Context, t *turn, ttl time.Duration, opt *redislock.Options) *redislock.Lock {
	contact := contact{accepted: w.accepted}
	if opt.Token != "" && opt.Watchdog == nil && w.random.IntN(4) == 0 {
		// Another process calls with the same token at the same moment, for example because a user
		// has repeated a request, and crashes. A watchdog would keep its lock.
		w.workers.Go(func() { _, _ = w.pinger.ObtainMulti(ctx, w.keys, ttl, opt) })

		// That call may come after the release, and take a place by this turn's limit. A later turn
		// with the token would get that place, even if its own limit is smaller.
		if opt.Limit > 0 {
			w.token = ""
		}
	}

	var lock *redislock.Lock
	var err error
	t.Obtain = w.record(func() error {
		lock, err = w.client.WithObserver(&contact).ObtainMulti(ctx, w.keys, ttl, opt)
		return err
	})
	if err == nil {
		t.Token = lock.Token()
		t.Fence = lock.FenceToken()
		return lock
	}

	t.Refused = errors.Is(err, redislock.ErrNotObtained) || w.ctx.Err() != nil
	if errors.Is(err, redislock.ErrNotObtained) {
		w.judgeRefusal(t, err)
	}
	patient := opt.MaxWait > 0 || opt.RetryStrategy == redislock.FairQueue()
	if opt.RetryStrategy == redislock.SkipIfTaken() {
		patient = !errors.Is(err, redislock.ErrNotObtained)
	}
	if patient && contact.excludes(err) {
		w.judgeGivingUp(ctx, t, ttl, opt, err)
	}
	return nil
}

// judgeRefusal records that a call ended with ErrNotObtained, although no caller has had the lock
// since the call began.
//
// On a quorum, this can happen to a call that ends soon, because callers may split the votes. So it
// is a violation only if it happens often, which checkVotes decides. While a node does not answer,
// it can happen to any call.
func (w *worker) judgeRefusal(t *turn, err error) {
	if w.client.witness == nil || w.client.witness.taken(w.keys, t.Obtain.From) {
		return
	}
	switch {
	case !w.client.witness.votes():
		t.breaks(refusedFree, "after %v: %v", t.Obtain.To-t.Obtain.From, err)
	case !w.answered.steadySince(t.Obtain.From - 2*lockTTL):
	case t.Obtain.To-t.Obtain.From > lockTTL:
		t.breaks(refusedFree, "after %v: %v", t.Obtain.To-t.Obtain.From, err)
	default:
		t.SplitVote = true
	}
}

// judgeGivingUp records a violation if a call that may wait through outages has ended with err
// before its time was up.
func (w *worker) judgeGivingUp(ctx context.Context, t *turn, ttl time.Duration, opt *redislock.Options, err error) {
	const early = hiccup / 20 // by which go-redis may give up before a deadline
	left := limit(ctx, t.Obtain.From, ttl, opt) - t.Obtain.To
	tied := w.ctx.Err() != nil || !w.running.steadySince(t.Obtain.From)
	switch {
	case tied && left <= early && errors.Is(err, context.DeadlineExceeded):
		// The time was up when the workload ended, or during a pause in which the context was
		// canceled.
	case ctx.Err() != nil && !errors.Is(err, ctx.Err()):
		t.breaks(gaveUpEarly, "Obtain did not say that its context had ended: %v", err)
	case ctx.Err() == nil && left > early:
		t.breaks(gaveUpEarly, "Obtain ended %v before its limit: %v", left, err)
	}
}

// limit returns until when a call may wait for a lock if it began at the time began.
func limit(ctx context.Context, began, ttl time.Duration, opt *redislock.Options) time.Duration {
	until := time.Duration(math.MaxInt64)
	deadline, ok := ctx.Deadline()
	if ok {
		until = onClock(deadline)
	}
	switch {
	case opt.MaxWait > 0:
		return min(until, began+opt.MaxWait)
	case !ok:
		return began + min(ttl, cmp.Or(opt.HoldAtMost, ttl))
	default:
		return until
	}
}

// hold keeps a lock for a while. Then it releases the lock, or behaves as if the process had
// crashed.
func (w *worker) hold(ctx context.Context, t *turn, lock *redislock.Lock, ttl time.Duration, opt *redislock.Options) {
	// A goroutine records when Done closes, because the worker may be inside a call then.
	closed := make(chan time.Duration, 1)
	go func() {
		<-lock.Done()
		closed <- clock()
	}()
	w.look(t, lock)

	held, ttl := w.use(ctx, t, lock, ttl, opt)
	select {
	case <-lock.Done():
	case <-time.After(held):
	case <-w.ctx.Done():
	}
	w.look(t, lock)

	crash := opt.Watchdog == nil && ttl < 2*lockTTL && w.seldom()
	if crash {
		<-lock.Done()
	}
	t.ValidUntil = onClock(lock.ValidUntil())
	select {
	case <-lock.Done():
		t.Done = <-closed
		w.judgeEnd(t, lock, opt)
		time.Sleep(w.upTo(lockTTL / 2)) // another caller may have the lock when the release comes
	default:
	}
	if !crash {
		w.release(t, lock, opt)
	}
}

// use sometimes refreshes a lock, or obtains it again by its token. It returns for how long to hold
// the lock, and its TTL.
func (w *worker) use(
	ctx context.Context, t *turn, lock *redislock.Lock, ttl time.Duration, opt *redislock.Options,
) (held, newTTL time.Duration) {
	held = w.upTo(4 * w.moment)
	switch {
	case w.style.callers > 0:
		held /= time.Duration(w.style.callers) // so that all callers can have their turns in time

	case w.style.has("hurried"):
		held = untilBeat()

	// In simulated time, where that costs little, this happens to one lock in eight.
	case w.seldom() || w.upTo(lockTTL) < w.moment:
		// A watched lock outlives this, and any other expires. Meanwhile, waiters in a queue die.
		held = max(lockTTL*3/2, 70*w.moment)

	// A watchdog would keep the second lock.
	case w.seldom() && opt.Token != "" && opt.Watchdog == nil:
		again, cancel := context.WithTimeout(w.ctx, lockTTL)
		defer cancel()
		t.Refresh = w.record(func() error {
			_, err := w.client.Obtain(again, w.keys[0], ttl, opt)
			return err
		})

	case opt.Watchdog == nil && opt.Token == "" && w.random.IntN(5) == 0:
		ttl = w.refreshInTurn(ctx, t, lock, ttl)

	// A watched lock keeps its TTL, because the watchdog needs time for another try. So does a lock
	// with a custom token, because a late call by the token sets its own TTL.
	case w.seldom():
		t.Refresh = w.record(func() error { return lock.Refresh(ctx, ttl, nil) })
	}
	return held, ttl
}

// refreshInTurn gives a lock a shorter TTL, and then some of mixed lengths. It returns the longest
// TTL that Redis may have.
func (w *worker) refreshInTurn(ctx context.Context, t *turn, lock *redislock.Lock, ttl time.Duration) time.Duration {
	lengths := []time.Duration{lockTTL * 3 / 4, lockTTL, lockTTL * 3 / 2, ttl}
	began := clock()
	next := lengths[0]
	for range 2 + w.random.IntN(3) {
		ttl = max(ttl, next)
		t.Refresh = w.record(func() error { return lock.Refresh(ctx, next, nil) })
		w.look(t, lock)
		next = lengths[w.random.IntN(len(lengths))]
	}

	// If a command was not answered in time, it may still arrive, and set its TTL.
	if clock()-began >= patience {
		for range 30 {
			time.Sleep(lockTTL / 10)
			w.look(t, lock)
		}
	}
	return ttl
}

// look checks that Redis has the lock while its holder relies on it, if the client can look.
func (w *worker) look(t *turn, lock *redislock.Lock) {
	if w.client.witness == nil || !time.Now().Before(lock.ValidUntil()) {
		return
	}
	if what := w.client.witness.missing(lock); what != "" {
		t.breaks(notHeld, "at %.6f, until %.6f: %s", clock().Seconds(), onClock(lock.ValidUntil()).Seconds(), what)
	}
}

// release releases a lock, in one of the ways in which services do that.
func (w *worker) release(t *turn, lock *redislock.Lock, opt *redislock.Options) {
	ctx, cancel := context.WithTimeout(context.Background(), w.upTo(2*lockTTL))
	defer cancel()

	byToken := opt.Token == "" && w.seldom()
	t.Release = w.record(func() error {
		if byToken { // as another process would
			_ = w.client.ReleaseMultiByToken(ctx, w.keys, lock.Token())
		}
		return lock.Release(ctx)
	})

	if err := lock.Refresh(ctx, lockTTL, nil); !errors.Is(err, redislock.ErrNotObtained) {
		t.breaks(outlived, "refreshed after its release: %v", err)
	}
	if t.Release.Err != "" && t.Done == 0 && opt.Token == "" {
		w.judgeRelease(t, lock)
	}
	if opt.Token == "" && w.seldom() {
		time.Sleep(w.upTo(4 * w.moment))
		_ = lock.Release(ctx) // again, when another caller may have the lock
	}

	// A minimum hold keeps others out after the release, as if the worker still had the lock. Only
	// a release that arrives before the TTL has passed can set it.
	least := t.Obtain.To + opt.HoldAtLeast
	inTime := t.Done == 0 && t.Release.To < t.ValidUntil
	if t.Release.Err == "" && !byToken && inTime && t.Release.From < least {
		t.ValidUntil = least
		t.Release = call{}
	}
}

// judgeRelease records that a lock stays taken although Redis answers again after a failed release.
func (w *worker) judgeRelease(t *turn, lock *redislock.Lock) {
	const soon = 2 * lockTTL
	if w.client.witness == nil {
		return
	}
	time.Sleep(soon)
	if w.answered.steadySince(clock()-soon) && w.client.witness.has(lock) {
		t.breaks(left, "still taken %v after its release: %v", soon, t.Release.Err)
	}
}

// judgeEnd records what was wrong with the end of a lock that was not released.
func (w *workload) judgeEnd(t *turn, lock *redislock.Lock, opt *redislock.Options) {
	if late := t.Done - t.ValidUntil; late > hiccup && w.running.steadySince(t.ValidUntil-hiccup) {
		t.breaks(doneLate, "by %v", late)
	}
	if most := opt.HoldAtMost; most > 0 && t.ValidUntil > t.Obtain.To+most {
		t.breaks(outlived, "held for %v longer than HoldAtMost", t.ValidUntil-t.Obtain.To-most)
	}
	if opt.Watchdog != nil {
		w.judgeLoss(t, context.Cause(lock.Context(context.Background())))
	}
}

// judgeLoss records that a watched lock was lost, unless there was a reason.
func (w *workload) judgeLoss(t *turn, cause error) {
	since := t.Done - 2*lockTTL
	steady := w.running.steadySince(since) && w.answered.steadySince(since)
	if steady && !strings.Contains(cause.Error(), "HoldAtMost") {
		t.breaks(lostNoReason, "%v", cause)
	}
}

// campaign runs a candidate in an election until it ends its term. Each time that it leads is a
// turn, and the last one is t.
func (w *worker) campaign(t *turn, opt *redislock.Options) {
	candidate := redislock.NewElection(w.client.Client, t.Key, lockTTL, opt)
	term := w.upTo(lockTTL / 10)
	if w.seldom() {
		term = lockTTL * 3 / 2
	}

	began := clock()
	ended := false // the candidate has led to the end of its term
	err := candidate.Run(w.ctx, func(leading context.Context) error {
		if t.Token != "" {
			w.note(*t) // it has led before, and lost the leadership
		}
		*t = turn{
			Worker: t.Worker,
			Key:    t.Key,
			Obtain: call{From: began, To: clock()},
			Token:  fmt.Sprintf("%d at %v", t.Worker, began),
		}
		ended = lead(leading, candidate, t, term)

		began = clock()
		if !ended && w.ctx.Err() == nil {
			t.Done = began
			w.judgeLoss(t, context.Cause(leading))
		}
		return nil
	})
	if ended {
		return
	}

	if t.Token != "" {
		w.note(*t)
	}
	*t = turn{
		Worker:  t.Worker,
		Key:     t.Key,
		Obtain:  call{From: began, To: clock(), Err: fmt.Sprint(err)},
		Refused: w.ctx.Err() != nil,
	}
	contact := contact{answered: isClosed(candidate.Decided())}
	if !t.Refused && contact.excludes(err) {
		t.breaks(gaveUpEarly, "Election.Run ended before its context: %v", err)
	}
}

// lead keeps asking the candidate whether it is the leader, and records until when. It reports
// whether the leadership lasted for the whole term.
func lead(leading context.Context, candidate *redislock.Election, t *turn, term time.Duration) bool {
	over := time.After(term)
	for leading.Err() == nil {
		now := clock()
		if candidate.IsLeader() {
			t.ValidUntil = now
		}
		select {
		case <-leading.Done():
		case <-over:
			return true
		case <-time.After(hiccup / 20):
		}
	}
	return false
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// A contact is what a call that may wait knows of Redis.
type contact struct {
	answered bool // Redis has answered the call
	accepted bool // Redis has accepted the client before
}

// Begin implements redislock.Observer.
func (c *contact) Begin(ctx context.Context, op redislock.Operation) (context.Context, func(redislock.Outcome)) {
	if op.Name != redislock.OpObtain {
		return ctx, nil
	}
	return ctx, func(o redislock.Outcome) { c.answered = o.Waited > 0 }
}

// excludes reports whether a call that may wait must not end with the error.
//
// It may end if the lock is held by another kind of holders, because that is an answer. Before the
// first answer, some refusals count as configuration errors.
func (c *contact) excludes(err error) bool {
	says := func(text string) bool { return strings.Contains(err.Error(), text) }
	badLogin := !c.accepted && (says("NOAUTH") || says("WRONGPASS"))
	misconfigured := !c.answered && (says("NOPERM") || badLogin)
	return !misconfigured && !says("which is held with")
}
