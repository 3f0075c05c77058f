package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/bsm/redislock"
)

// schema has a column for the fencing token in the row that the lock protects.
const schema = `CREATE TABLE report (
	id    INTEGER PRIMARY KEY,
	body  TEXT    NOT NULL,
	fence INTEGER NOT NULL DEFAULT 0 -- the greatest fencing token that has written the row
)`

var errFenced = errors.New("a newer lock holder has written")

// reports is a table of reports. Each report has a lock.
type reports struct {
	db     *sql.DB
	locker *redislock.Client
	prefix string // of the keys in Redis
}

// edit runs work under the lock of a report, which has a fencing token.
//
// All reports share one counter for the tokens. It has no TTL, because it must outlive the locks.
// On a Cluster, it has to be in the same slot as the locks, so all keys have the same {hash tag}.
func (r *reports) edit(ctx context.Context, id int, ttl time.Duration, work func(context.Context) error) error {
	key := fmt.Sprintf("%s{reports}:%d", r.prefix, id)
	return r.locker.Do(ctx, key, ttl, &redislock.Options{
		MaxWait:  10 * time.Second,
		FenceKey: r.prefix + "{reports}:fence",
	}, work)
}

// write writes a report. ctx must be that of the work in edit. write returns errFenced if a newer
// holder of the lock has written the report.
//
// If the work has several writes, do all of them in one transaction that ends with this statement.
// A holder that was paused for too long then leaves nothing half done, and can start again.
//
// A single statement compares the tokens and writes, so no other write can come between the two. It
// compares by <=, because a holder may write several times.
func (r *reports) write(ctx context.Context, id int, body string) error {
	fence := redislock.FromContext(ctx).FenceToken()
	if fence == 0 {
		return errors.New("a report is written without its lock")
	}

	result, err := r.db.ExecContext(ctx, `
		INSERT INTO report (id, body, fence) VALUES (?, ?, ?)
		ON CONFLICT (id) DO UPDATE SET body = excluded.body, fence = excluded.fence
		WHERE report.fence <= excluded.fence`, id, body, fence)
	if err != nil {
		return err
	}

	written, err := result.RowsAffected()
	if err != nil {
		return err
	}
	if written == 0 {
		return errFenced
	}
	return nil
}
