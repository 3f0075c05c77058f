// Command fencing shows how a database row refuses the write of a lock holder that was paused for
// longer than its TTL. The file to copy is reports.go.
//
// The database is SQLite, in memory. The locks are on an embedded server, or with -redis host:port
// on a real one.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
	_ "modernc.org/sqlite"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

func main() {
	addr := flag.String("redis", "", "address of a Redis server, host:port (default: an embedded one)")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()

	if err := run(ctx, *addr); err != nil {
		fmt.Fprintln(os.Stderr, "fencing:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, addr string) error {
	if addr == "" {
		embedded, stop, err := redistest.RunEmbedded()
		if err != nil {
			return err
		}
		defer stop()
		addr = embedded
	}
	client := redis.NewClient(&redis.Options{Addr: addr, ContextTimeoutEnabled: true})
	defer client.Close()
	db, err := openDB(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	reports := &reports{
		db:     db,
		locker: redislock.New(client),
		prefix: fmt.Sprintf("redislock-fencing-%d:", os.Getpid()),
	}
	// Do not copy this. A fencing counter must never be deleted, because it must outlive the locks.
	defer client.Del(context.WithoutCancel(ctx), reports.prefix+"{reports}:fence")

	return (&story{reports}).tell(ctx)
}

// openDB returns a database with an empty table.
func openDB(ctx context.Context) (*sql.DB, error) {
	db, err := sql.Open("sqlite", ":memory:")
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // each connection would have its own database
	if _, err := db.ExecContext(ctx, schema); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

const (
	reportID = 7
	annasTTL = time.Second // she is paused for longer
)

// A story is about Anna and Ben, who both write the same report.
type story struct {
	*reports
}

func (s *story) tell(ctx context.Context) error {
	var refusal error
	err := s.edit(ctx, reportID, annasTTL, func(anna context.Context) error {
		if err := s.writes(anna, "Anna", "Anna's draft"); err != nil {
			return err
		}

		fmt.Printf("Anna is paused for longer than the TTL of %v.\n", annasTTL)
		err := s.edit(ctx, reportID, time.Minute, func(ben context.Context) error {
			return s.writes(ben, "Ben", "Ben's report")
		})
		if err != nil {
			return err
		}

		// Her statement was under way already, so the end of her context does not stop it.
		fmt.Println("Anna resumes, and writes before she notices that her lock is lost.")
		refusal = s.write(context.WithoutCancel(anna), reportID, "Anna's report")
		return refusal
	})
	if !errors.Is(refusal, errFenced) {
		return fmt.Errorf("the write of an old holder was not refused: %v", err)
	}
	if err := s.expect(ctx, fmt.Sprintf("She is refused: %v.", refusal), "Ben's report"); err != nil {
		return err
	}

	fmt.Println("Without the fence in the statement, she would not have been refused.")
	if err := s.writeUnfenced(ctx, "Anna's report"); err != nil {
		return err
	}
	return s.expect(ctx, "Ben's work is lost.", "Anna's report")
}

// writes writes the report for the holder whose context is ctx, and requires that this succeeds.
func (s *story) writes(ctx context.Context, holder, body string) error {
	fmt.Printf("%s obtains the lock; the fencing token is %d.\n", holder, redislock.FromContext(ctx).FenceToken())
	if err := s.write(ctx, reportID, body); err != nil {
		return err
	}
	return s.expect(ctx, holder+" writes.", body)
}

// writeUnfenced writes the report without comparing the tokens. Do not copy this.
func (s *story) writeUnfenced(ctx context.Context, body string) error {
	_, err := s.db.ExecContext(ctx, `UPDATE report SET body = ? WHERE id = ?`, body, reportID)
	return err
}

// expect requires that the report has a body.
func (s *story) expect(ctx context.Context, what, body string) error {
	got, fence, err := read(ctx, s.db, reportID)
	if err != nil {
		return err
	}
	if got != body {
		return fmt.Errorf("the report is %q instead of %q", got, body)
	}
	fmt.Printf("  %s The report is %q, fence %d.\n", what, got, fence)
	return nil
}

func read(ctx context.Context, db *sql.DB, id int) (body string, fence int64, err error) {
	err = db.QueryRowContext(ctx, `SELECT body, fence FROM report WHERE id = ?`, id).Scan(&body, &fence)
	return body, fence, err
}
