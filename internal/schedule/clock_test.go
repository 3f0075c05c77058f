package schedule

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// What is due at about the same time leaves together, with the first. That is early for some, but
// for none by more than a tenth of its interval: its job may count on that.
func TestClock_gathers(t *testing.T) {
	for name, test := range map[string]struct {
		interval time.Duration
		due      []time.Duration
		want     []time.Duration
		batches  []int
	}{
		"long interval": {
			time.Minute, []time.Duration{0, ms, 10*ms - 1, 10 * ms, 30 * ms},
			[]time.Duration{0, 0, 0, 10 * ms, 30 * ms}, []int{3, 1, 1},
		},
		"short interval": {20 * ms, []time.Duration{0, 2*ms - 1, 2 * ms}, []time.Duration{0, 0, 2 * ms}, []int{2, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				r := &runner{}
				var jobs []*job
				for _, due := range test.due {
					jobs = append(jobs, &job{})
					start(r, jobs[len(jobs)-1], time.Second+due, test.interval)
				}

				pass(time.Minute)
				for i, want := range test.want {
					assert.Equal(t, []time.Duration{time.Second + want}, jobs[i].begins())
				}
				assert.Equal(t, test.batches, r.sent())
			})
		})
	}
}

// A clock is removed with its last task, so it does not keep its client in memory. A client that
// has a task in real time gets another clock in a bubble, where the timer of the first would not
// work.
func TestClock_isRemoved(t *testing.T) {
	r := &runner{}
	exists := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return clocks[keyOf(r.Lane("").Client)] != nil
	}
	inRealTime := start(r, &job{}, time.Hour, time.Hour)

	synctest.Test(t, func(t *testing.T) {
		j := &job{}
		task := start(r, j, time.Second, time.Hour)
		time.Sleep(time.Minute)
		task.Stop()
		assert.Len(t, j.begins(), 1)
		assert.False(t, exists())
	})

	assert.True(t, exists())
	inRealTime.Stop()
	assert.False(t, exists())
	assert.False(t, inRealTime.clock.timer.Stop(), "the timer keeps the client in memory for an hour")
}
