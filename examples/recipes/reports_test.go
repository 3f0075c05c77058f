package recipes

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/redislocktest"
)

// Each outcome of the work has its own status.
func TestReports(t *testing.T) {
	server := redistest.Embedded(t)
	locker := redislock.New(redistest.Client(t, server.Addr()))
	loseLock := func() { assert.True(t, server.Del("report:7")) }

	tests := map[string]struct {
		create func(ctx context.Context) error
		status int
	}{
		"done": {
			create: func(context.Context) error { return nil },
			status: http.StatusOK,
		},
		"fails": {
			create: func(context.Context) error { return errors.New("no data") },
			status: http.StatusInternalServerError,
		},
		"too long": {
			create: func(ctx context.Context) error {
				<-ctx.Done()
				return ctx.Err()
			},
			status: http.StatusGatewayTimeout,
		},
		"lost, done": {
			create: func(context.Context) error {
				loseLock()
				return nil
			},
			status: http.StatusOK,
		},
		"lost, fails": {
			create: func(context.Context) error {
				loseLock()
				return errors.New("no data")
			},
			status: http.StatusServiceUnavailable,
		},
		"nested lock is refused": {
			create: func(context.Context) error { return redislock.ErrNotObtained },
			status: http.StatusInternalServerError,
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			timeout := time.Minute
			if test.status == http.StatusGatewayTimeout {
				timeout = 100 * time.Millisecond
			}
			handler := &reports{
				locker:   locker,
				watchdog: redislock.NewTickWatchdog(0),
				prefix:   "report:",
				create:   func(ctx context.Context, id string) error { return test.create(ctx) },
				timeout:  timeout,
			}

			request := httptest.NewRequest(http.MethodPost, "/reports/7", nil)
			request.SetPathValue("id", "7")
			response := httptest.NewRecorder()
			handler.ServeHTTP(response, request)

			assert.Equal(t, test.status, response.Code, response.Body)
			assert.NotContains(t, response.Body.String(), "no data", "clients must not see internal errors")
			assert.Empty(t, server.Keys(), "the lock is free")
		})
	}
}

// A request does no work while another process holds the lock, or while Redis is down.
func TestReports_withoutTheLock(t *testing.T) {
	server := redislocktest.NewServer(t)
	handler := &reports{
		locker:  redislock.New(server.Client()),
		create:  func(context.Context, string) error { return errors.New("worked without the lock") },
		timeout: time.Minute,
	}
	status := func() int {
		request := httptest.NewRequest(http.MethodPost, "/reports/7", nil)
		request.SetPathValue("id", "7")
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, request)
		return response.Code
	}

	_, err := redislock.Obtain(t.Context(), server.Client(), "7", time.Hour, nil)
	assert.NoError(t, err)
	assert.Equal(t, http.StatusConflict, status())

	server.Down()
	assert.Equal(t, http.StatusServiceUnavailable, status())
}

// More requests wait for their turn than can be served. Those that get it have time for the work.
func TestReports_overloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handler := &reports{
			locker: redislock.New(redislocktest.NewServer(t).Client()),
			create: func(ctx context.Context, _ string) error {
				time.Sleep(time.Second)
				return ctx.Err()
			},
			timeout: 2 * time.Second,
			inTurn:  true,
		}

		var served atomic.Int64
		var requests sync.WaitGroup
		for range 15 {
			requests.Go(func() {
				response := httptest.NewRecorder()
				handler.ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/reports/7", nil))
				if response.Code == http.StatusOK {
					served.Add(1)
				} else {
					assert.Equal(t, http.StatusConflict, response.Code)
				}
			})
			time.Sleep(410 * time.Millisecond)
		}
		requests.Wait()
		assert.EqualValues(t, 7, served.Load(), "one in each second")
	})
}

// If Redis hangs until the time is up, the work has not taken too long. Either it has not begun, or
// the loss of the lock has ended it in time.
func TestReports_redisHangs(t *testing.T) {
	for _, fromTheStart := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			var hangs atomic.Bool
			hangs.Store(fromTheStart)
			client := redistest.Simulated(t)
			client.AddHook(redistest.Hook(func(_ []redis.Cmder, next func() error) error {
				if hangs.Load() {
					time.Sleep(5 * time.Second)
					return os.ErrDeadlineExceeded
				}
				return next()
			}))
			handler := &reports{
				locker: redislock.New(client),
				create: func(ctx context.Context, _ string) error {
					hangs.Store(true)
					<-ctx.Done()
					return ctx.Err()
				},
				timeout: reportTTL + time.Second,
			}

			response := httptest.NewRecorder()
			handler.ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/reports/7", nil))
			assert.Equal(t, http.StatusServiceUnavailable, response.Code, response.Body)
			hangs.Store(false)
		})
	}
}
