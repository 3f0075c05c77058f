package main

import (
	"context"
	"database/sql"
	"time"

	"github.com/bsm/redislock"
)

// schema has a table with a row for each event that was handled.
const schema = `CREATE TABLE handled (event TEXT PRIMARY KEY)`

// events handles each event once, such as a payment, however often and to whichever process it is
// delivered.
//
// A lock alone cannot do that, because the next delivery gets the lock when this one has ended. So
// the mark of a handled event is written in the same transaction as its effect. Either both are in
// the database or neither, even if the process dies in between.
type events struct {
	db     *sql.DB
	locker *redislock.Client
	prefix string // of the keys of the locks
}

// handle calls apply, unless the event was handled before. apply changes the database by tx alone.
//
// If handle returns an error, the event was not handled, or handle does not know. The sender should
// then deliver it again.
func (e *events) handle(ctx context.Context, event string, apply func(ctx context.Context, tx *sql.Tx) error) error {
	opt := &redislock.Options{
		RetryStrategy: redislock.FairQueue(),
		MaxWait:       5 * time.Second, // with the work, shorter than the sender's timeout
		Watchdog:      redislock.NewTickWatchdog(0),
	}
	// The lock only spares work: the second delivery waits for the first, and finds its mark.
	return e.locker.Do(ctx, e.prefix+event, 10*time.Second, opt, func(ctx context.Context) error {
		tx, err := e.db.BeginTx(ctx, nil) // ends with ctx, and so with the lock
		if err != nil {
			return err
		}
		defer tx.Rollback() // does nothing after the commit

		marked, err := tx.ExecContext(ctx, `INSERT INTO handled (event) VALUES (?) ON CONFLICT DO NOTHING`, event)
		if err != nil {
			return err
		}
		if rows, err := marked.RowsAffected(); err != nil || rows == 0 {
			return err // no row means that the event was handled before
		}

		if err := apply(ctx, tx); err != nil {
			return err
		}
		return tx.Commit()
	})
}
