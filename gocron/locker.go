// Package rlgocron lets several processes with the same jobs run each job only once. It is for
// schedulers of gocron (github.com/go-co-op/gocron/v2).
//
// [NewLocker] takes a lock for each run of a job. [NewElector] elects one process that runs all
// jobs.
package rlgocron

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/bsm/redislock"
)

// DefaultHoldAtLeast is the minimum hold if the options have none. It suits clocks that are set by
// NTP, and jobs that run every two seconds or less often.
const DefaultHoldAtLeast = time.Second

// NewLocker returns a locker for [gocron.WithDistributedLocker]. If several schedulers have a job
// of the same name, one of them runs the job when it is due. The others skip it.
//
// The key of the lock is the prefix of client and the name of the job ([gocron.WithName]). The lock
// is refreshed for as long as the job runs. If the process dies, the lock is free after ttl.
//
// Set HoldAtLeast to half of the interval of the jobs. A [gocron.DurationJob] needs nine tenths of
// the interval, because it counts from the start of each scheduler. With the whole interval, runs
// are skipped. With [gocron.WithLimitConcurrentJobs], HoldAtLeast must also be longer than the
// longest wait for a turn. The default is [DefaultHoldAtLeast].
//
// With [redislock.SkipIfTaken] as the RetryStrategy, a run outlasts an outage of Redis. By default,
// a scheduler tries once. Do not let it wait for other holders, because it would run the job again.
// Token, Shared and Limit are errors.
//
// [gocron.AfterLockError] receives the reason why a job was skipped. If another scheduler runs the
// job, errors.Is finds [redislock.ErrNotObtained] in it.
func NewLocker(client *redislock.Client, ttl time.Duration, opt *redislock.Options) (gocron.Locker, error) {
	l := &locker{client: client, ttl: ttl, opt: withDefaults(client, opt)}
	if err := check(client, "rlgocron", ttl, &l.opt); err != nil {
		return nil, err
	}

	if l.opt.RetryStrategy == nil && l.opt.MaxWait == 0 {
		l.opt.RetryStrategy = redislock.NoRetry() // do not inherit a strategy of the client
	}
	if l.opt.HoldAtLeast == 0 {
		l.opt.HoldAtLeast = DefaultHoldAtLeast
		if most := cmp.Or(l.opt.HoldAtMost, client.Options().HoldAtMost); most > 0 {
			l.opt.HoldAtLeast = min(most, DefaultHoldAtLeast)
		}
	}
	return l, nil
}

// withDefaults returns a copy of options for one holder that has a watchdog and a logger. If opt
// has none, those of the client are used, or else new ones.
func withDefaults(client *redislock.Client, opt *redislock.Options) redislock.Options {
	var o redislock.Options
	if opt != nil {
		o = *opt
	}
	if o.Watchdog == nil {
		o.Watchdog = client.Options().Watchdog
	}
	if o.Watchdog == nil {
		o.Watchdog = redislock.NewTickWatchdog(0)
	}
	o.Logger = cmp.Or(o.Logger, client.Options().Logger, redislock.DiscardLogger())
	o.Limit = cmp.Or(o.Limit, 1) // a Limit of the client would let several schedulers run a job
	return o
}

// check returns an error if no job could ever run with these arguments, or if several schedulers
// would run the same job.
func check(client *redislock.Client, key string, ttl time.Duration, opt *redislock.Options) error {
	switch {
	case opt.Token != "":
		return fmt.Errorf("rlgocron: Token %q does not work for schedulers, which would all hold the lock", opt.Token)
	case opt.Shared:
		return errors.New("rlgocron: Shared does not work for schedulers, which would all hold the lock")
	case opt.Limit > 1:
		return fmt.Errorf("rlgocron: Limit of %d does not work for schedulers, of which one has to hold the lock",
			opt.Limit)
	}

	// With a canceled context, Obtain only checks its arguments, and sends nothing.
	canceled, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := client.Obtain(canceled, key, ttl, opt)
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// A locker obtains a lock for each run of a job.
type locker struct {
	client *redislock.Client
	ttl    time.Duration
	opt    redislock.Options
	used   names
}

// unlockTimeout is how long the release of a job's lock may take. The context of the job does not
// limit that, because Shutdown, StopJobs and RemoveJob cancel it before the job ends.
const unlockTimeout = 5 * time.Second

// Lock implements [gocron.Locker].
func (l *locker) Lock(ctx context.Context, key string) (gocron.Lock, error) {
	opt := l.opt
	l.used.add(key)
	held, err := l.client.Obtain(ctx, key, l.ttl, &opt)
	if err == nil {
		keptUntil := time.Now().Add(opt.HoldAtLeast) // a job of the same name is refused until then
		return &lock{
			held:     held,
			logger:   opt.Logger,
			unlocked: func() { l.used.removeAfter(time.Until(keptUntil), key) },
		}, nil
	}

	if others := l.used.remove(key); others && errors.Is(err, redislock.ErrNotObtained) {
		err = fmt.Errorf("rlgocron: job %q is not run, because this process runs a job of that name, "+
			"or has begun one within the HoldAtLeast of %v: "+
			"for a single job, keep HoldAtLeast at nine tenths of the interval or less; "+
			"if they are different jobs, give each a name by gocron.WithName: %w", key, opt.HoldAtLeast, err)
		opt.Logger.Warn(err.Error())
		return nil, err
	}
	return nil, fmt.Errorf("rlgocron: job %q is not run here: %w", key, err)
}

// names counts the jobs of this process that have a lock or are about to obtain one, by name.
//
// Several jobs may have the same name by mistake. By default, the name is that of the function, so
// all jobs with one function share it.
type names struct {
	mu     sync.Mutex
	counts map[string]int
}

func (n *names) add(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.counts == nil {
		n.counts = make(map[string]int)
	}
	n.counts[name]++
}

// remove removes a job. It reports whether there are other jobs of the same name.
func (n *names) remove(name string) (others bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.counts[name]--
	if n.counts[name] == 0 {
		delete(n.counts, name)
	}
	return n.counts[name] > 0
}

// removeAfter removes a job later, or now if delay is not positive.
func (n *names) removeAfter(delay time.Duration, name string) {
	if delay <= 0 {
		n.remove(name)
		return
	}
	time.AfterFunc(delay, func() { n.remove(name) })
}

// A lock is held during one run of a job.
type lock struct {
	held     *redislock.Lock
	logger   *slog.Logger
	unlocked func() // called after the release
}

// Unlock implements [gocron.Lock].
func (l *lock) Unlock(ctx context.Context) error {
	defer l.unlocked()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()
	if err := l.held.Release(ctx); err != nil {
		err = fmt.Errorf("rlgocron: lock of job %q is not released: %w", l.held.Key(), err)
		l.logger.Error(err.Error())
		return err
	}
	return nil
}
