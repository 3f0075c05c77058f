// The minimum holds that the README and the comment of NewLocker advise, as they are printed.

package rlgocron_test

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// advisedHold returns the minimum hold that a file advises for a DurationJob.
func advisedHold(t *testing.T, file string) time.Duration {
	t.Helper()
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	text := strings.Join(strings.Fields(strings.ReplaceAll(string(content), "//", "")), " ")
	advice := regexp.MustCompile(`DurationJob.*? needs (.+?),`).FindStringSubmatch(text)
	require.NotNil(t, advice)

	hold, known := map[string]time.Duration{
		"half of the interval":        interval / 2,
		"nine tenths of the interval": interval * 9 / 10,
		"its whole interval":          interval,
		"all of it":                   interval,
	}[advice[1]]
	require.True(t, known, advice[1])
	return hold
}

// awaitHold waits until the job has ended, and only its minimum hold keeps the lock.
func awaitHold(t *testing.T, client *redis.Client) {
	t.Helper()
	kept := func() bool { return client.PTTL(context.Background(), jobName).Val() > ttl }
	require.Eventually(t, kept, patience, time.Millisecond)
}

// A DurationJob runs once in each interval. The second scheduler has started much later than the
// first, and no run reaches Redis exactly an interval after the last.
func TestAdviceForADurationJob(t *testing.T) {
	t.Parallel()
	const later = interval * 8 / 10
	const jitter = interval / 100
	for _, file := range []string{"README.md", "locker.go"} {
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			server := redistest.Embedded(t)
			client := redistest.Client(t, server.Addr())
			first, second := pair(t, client, &redislock.Options{HoldAtLeast: advisedHold(t, file)})

			for range 20 {
				first.advance()
				first.runs()
				awaitHold(t, client)
				server.FastForward(later)
				second.advance()
				require.ErrorIs(t, second.skips(), redislock.ErrNotObtained)
				server.FastForward(interval - later - jitter)
			}
		})
	}
}

// If the hold of its own last run keeps a job out, the log names the hold.
func TestLogNamesAHoldThatIsTooLong(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	locker := newLocker(t, redistest.Client(t, redistest.Embedded(t).Addr()), &redislock.Options{
		Logger:      slog.New(slog.NewTextHandler(&log, nil)),
		HoldAtLeast: interval,
	})
	lock, err := locker.Lock(t.Context(), jobName)
	require.NoError(t, err)
	require.NoError(t, lock.Unlock(t.Context()))

	_, err = locker.Lock(t.Context(), jobName)
	assert.ErrorIs(t, err, redislock.ErrNotObtained)
	assert.Contains(t, log.String(), "within the HoldAtLeast of 1h0m0s")
	assert.Contains(t, log.String(), "nine tenths of the interval")
}

// A scheduler that limits its jobs asks for the lock when the job's turn has come. It repeats the
// job if the hold has passed by then.
func TestHoldHasToOutlastTheWaitForATurn(t *testing.T) {
	t.Parallel()
	const hold = interval / 2
	for name, wait := range map[string]time.Duration{"shorter": hold / 2, "longer": hold + time.Minute} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := redistest.Embedded(t)
			client := redistest.Client(t, server.Addr())
			opt := &redislock.Options{HoldAtLeast: hold}
			idle := newInstance(t, noon, gocron.WithDistributedLocker(newLocker(t, client, opt)))
			busy := newInstance(t, noon, gocron.WithDistributedLocker(newLocker(t, client, opt)),
				gocron.WithLimitConcurrentJobs(1, gocron.LimitModeWait))

			begun := make(chan struct{})
			ctx, endOther := context.WithCancel(t.Context())
			defer endOther()
			_, err := busy.scheduler.NewJob(
				gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()),
				gocron.NewTask(func() {
					close(begun)
					<-ctx.Done()
				}),
			)
			require.NoError(t, err)
			<-begun

			idle.advance()
			idle.runs()
			awaitHold(t, client)
			busy.advance()
			server.FastForward(wait)
			endOther()

			if wait < hold {
				assert.ErrorIs(t, busy.skips(), redislock.ErrNotObtained)
			} else {
				busy.runs()
			}
		})
	}
}
