// Command event shows how a service handles each event once, although it is delivered several times
// and a process dies in the middle of its work. The file to copy is events.go.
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
	"sync"
	"syscall"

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
		fmt.Fprintln(os.Stderr, "event:", err)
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

	e := &events{
		db:     db,
		locker: redislock.New(client),
		prefix: fmt.Sprintf("redislock-event-%d:", os.Getpid()),
	}
	return tell(ctx, e)
}

// openDB returns a database with an account that has no money.
func openDB(ctx context.Context) (*sql.DB, error) {
	db, err := sql.Open("sqlite", ":memory:")
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // each connection would have its own database
	for _, statement := range []string{
		schema,
		`CREATE TABLE account (balance INTEGER NOT NULL)`,
		`INSERT INTO account VALUES (0)`,
	} {
		if _, err := db.ExecContext(ctx, statement); err != nil {
			return nil, errors.Join(err, db.Close())
		}
	}
	return db, nil
}

// pay adds ten to the balance.
func pay(ctx context.Context, tx *sql.Tx) error {
	_, err := tx.ExecContext(ctx, `UPDATE account SET balance = balance + 10`)
	return err
}

// tell delivers one payment five times.
func tell(ctx context.Context, e *events) error {
	dies := errors.New("the process dies")
	err := e.handle(ctx, "payment 1", func(ctx context.Context, tx *sql.Tx) error {
		if err := pay(ctx, tx); err != nil {
			return err
		}
		return dies
	})
	if !errors.Is(err, dies) {
		return fmt.Errorf("the first delivery did not fail: %w", err)
	}
	if err := expect(ctx, e.db, "The process dies after the payment, before the commit.", 0); err != nil {
		return err
	}

	var deliveries sync.WaitGroup
	var failures [4]error
	for i := range failures {
		deliveries.Go(func() { failures[i] = e.handle(ctx, "payment 1", pay) })
	}
	deliveries.Wait()
	if err := errors.Join(failures[:]...); err != nil {
		return err
	}
	return expect(ctx, e.db, "The payment is delivered again, four times at once.", 10)
}

// expect requires a balance.
func expect(ctx context.Context, db *sql.DB, what string, want int) error {
	var balance int
	if err := db.QueryRowContext(ctx, `SELECT balance FROM account`).Scan(&balance); err != nil {
		return err
	}
	if balance != want {
		return fmt.Errorf("%s The balance is %d instead of %d", what, balance, want)
	}
	fmt.Printf("%s The balance is %d.\n", what, balance)
	return nil
}
