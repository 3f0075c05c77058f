package redislock

import (
	"log/slog"
	"time"

	"github.com/bsm/redislock/internal/lease"
)

// A leaseholder is a Lock in its role as the holder of its lease. A separate type keeps Ended out
// of the exported API.
type leaseholder Lock

// Ended implements lease.Holder. Done is closed before, so a caller that sees it closed may still
// find the old count of lost locks.
//
// The report of a loss runs code of the user, which may block or need a mutex that the caller
// holds. So it gets its own goroutine.
func (h *leaseholder) Ended(lost error) {
	l := (*Lock)(h)
	if lost == nil {
		l.observed.end(resultSuccess, nil)
		return
	}

	if !l.termCompleted(lost) {
		stats.lost.Add(1)
	}
	go l.reportLoss(lost)
}

// termCompleted reports whether the lock has ended because a leader has led for HoldAtMost, which
// is no loss.
func (l *Lock) termCompleted(lost error) bool {
	_, overdue := lost.(lease.Overdue)
	return overdue && l.leads
}

// reportLoss notifies the watchdog, the claim, the observers and the log that the lock was lost.
func (l *Lock) reportLoss(lost error) {
	defer close(l.lossReported())

	if l.refresher != nil {
		l.refresher.stop(true)
	}
	l.claim.Lose()

	result := "lost"
	details := []any{"keys", l.request.Keys, "error", lost}
	if _, overdue := lost.(lease.Overdue); overdue {
		result = "overdue"
	} else if l.refresher == nil && lost != lease.ErrGone {
		details = append(details, "remedy", "a Watchdog, or a longer TTL")
	}
	l.observed.end(result, lost)
	if !l.termCompleted(lost) {
		l.log(slog.LevelError, "lock lost", details...)
	}
}

// maxReportWait is how long a release waits for the report of a loss. An observer or a log handler
// that takes longer may be waiting for the caller.
const maxReportWait = time.Second

// awaitReport waits until a loss, if there was one, has been reported.
func (l *Lock) awaitReport() {
	if l.lease.Lost() == nil {
		return
	}
	select {
	case <-l.lossReported():
	case <-time.After(maxReportWait):
	}
}

// lossReported returns the channel that is closed when reportLoss returns. The first call creates
// it, which may be that of a release.
func (l *Lock) lossReported() chan struct{} {
	reported := make(chan struct{})
	l.reported.CompareAndSwap(nil, &reported)
	return *l.reported.Load()
}
