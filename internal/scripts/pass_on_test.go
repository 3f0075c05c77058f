package scripts

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/server"
)

// A release removes the caller's own lock, by its value or by its token, and leaves the others
// alone.
func TestRequest_Release(t *testing.T) {
	rows := map[string]change{
		"others stay":     {holders{"2 me": h, "2 you": m}, "2 me", yes, holders{"2 you": m}},
		"others are gone": {holders{"0 me": h, "0 you": -m}, "0 me", yes, nobody},
		"the last":        {holders{"2 me": h}, "2 me", yes, nobody},
		"exclusive":       {holders{"1 me": h}, "1 me", yes, nobody},
		"is gone":         {holders{"2 me": -m, "2 you": h}, "2 me", no, nil},
		"not held":        {holders{"2 you": h}, "2 me", no, nil},
		"another's":       {holders{"1 you": h}, "1 me", no, nil},
		"free":            {nobody, "2 me", no, nil},
		"part of a value": {holders{"2 m": h, "2 you me": h}, "2 me", no, nil},
	}

	onBoth(t, func(t *testing.T, l *lockTest) {
		l.Run("by value", func(t *testing.T) {
			l := l.with(t)
			release := func(l *lockTest, c change) { l.requireChange(c, request(c.who).ReleaseCall(time.Time{})) }
			each(l, rows, release)
			each(l, map[string]change{
				"held with another limit":  {holders{"3 me": h}, "2 me", no, nil},
				"held with another kind":   {holders{"0 me": h}, "1 me", no, nil},
				"held with other metadata": {holders{"2 me too": h}, "2 me", no, nil},
			}, release)
		})

		l.Run("by token", func(t *testing.T) {
			l := l.with(t)
			release := func(l *lockTest, c change) {
				l.requireChange(c, ReleaseByTokenCall("key", request(c.who).Text()))
			}
			each(l, rows, release)
			each(l, map[string]change{
				"whatever the kind":     {holders{"0 me": h}, "2 me", yes, nobody},
				"whatever the metadata": {holders{"2 me too": h, "2 you": h}, "2 me", yes, holders{"2 you": h}},
				"exclusive, metadata":   {holders{"1 me too": h}, "2 me", yes, nobody},
				"more than the value":   {holders{"1 me": h}, "1 me too", no, nil},
			}, release)
		})
	})
}

// A lock that is released before its minimum hold has passed stays taken for exactly the rest of
// it. No waiter gets it.
func TestRequest_Release_minHold(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.grain = m // the minimum hold counts by the clock of the process
		queue := []string{"1 writer", "2 member"}
		waiting := []string{"writer", "member"}
		each(l, map[string]turn{
			"for less":   {holders{"1 me": h}, queue, "1 me", yes, holders{"1 me" + Released: 5 * m}, waiting},
			"for longer": {holders{"1 me": m}, queue, "1 me", yes, holders{"1 me" + Released: 5 * m}, waiting},
			"one of several": {
				holders{"2 me": h, "2 you": m}, queue, "2 me", yes, holders{"2 me" + Released: 5 * m, "2 you": m},
				waiting,
			},
			"another's": {holders{"1 you": h}, queue, "1 me", no, nil, waiting},
			"once more, for less": {
				holders{"2 me" + Released: h, "2 me": h}, queue, "2 me", yes, holders{"2 me" + Released: h}, waiting,
			},
		}, func(l *lockTest, t turn) {
			l.requireTurn(t, request(t.who).ReleaseCall(time.Now().Add(5*m)))
		})
	})
}

// One of several holders releases its lock before its minimum hold has passed. Its place stays
// taken, but a waiter gets that of a holder whose TTL has passed.
func TestRequest_Release_minHoldHandsOver(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.grain = m // the minimum hold counts by the clock of the process
		l.setHolders(holders{"2 me": h, "2 you": -m})
		l.enqueue("2 first", "2 second")

		l.requireAnswer(yes, request("2 me").ReleaseCall(time.Now().Add(5*m)))
		l.requireHolders(holders{"2 me" + Released: 5 * m, "2 first": m})
		l.requireWaiting("second")
	})
}

// An attempt to enqueue arrives during the minimum hold of a lock that another attempt has taken.
// The next release, which runs in the background, removes its entry.
func TestRequest_Release_lateEntry(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		r, until := request("1 me"), time.Now().Add(h)
		l.requireAnswer(yes, r.newEntry(0, ""))
		l.requireAnswer(yes, r.ReleaseCall(until))
		l.run(r.newEntry(0, ""))
		l.requireWaiting("me")
		for _, again := range []server.Call{r.ReleaseCall(until), r.ReleaseCall(time.Time{})} {
			l.requireAnswer(no, again)
			l.requireWaiting()
		}
	})
}

// During the rest of the minimum hold, the former holder cannot take, refresh or release the lock.
// Only a release by token frees it.
func TestRequest_released(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		each(l, map[string]holders{
			"exclusive": {"1 me" + Released: h}, "limited": {"2 me" + Released: h, "2 you": h},
		}, func(l *lockTest, kept holders) {
			l.setHolders(kept)
			l.enqueue("1 writer")
			for who := range kept {
				r := request(strings.TrimSuffix(who, Released))
				if r.Text() != "me" {
					continue
				}
				for _, call := range []server.Call{
					r.TakeCall(), r.heartbeat(""), r.ShortenCall(m), r.RenewCall(m),
					r.ReleaseCall(time.Time{}), r.ReleaseCall(time.Now().Add(m)),
				} {
					l.requireAnswer(no, call)
					l.requireHolders(kept)
				}
			}

			l.requireAnswer(yes, ReleaseByTokenCall("key", "me"))
			if len(kept) > 1 {
				l.requireHolders(holders{"2 you": h})
			} else {
				l.requireHolders(holders{"1 writer": m})
			}
		})
	})
}

// One release hands the lock to waiters in order, until there is no room for the next one.
func TestRequest_Release_letsIn(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		each(l, map[string]turn{
			"readers come in together": {
				nil, []string{"0 r1", "0 r2", "0 r3", "1 w1", "0 r4"}, "1 me", yes,
				holders{"0 r1": m, "0 r2": m, "0 r3": m}, []string{"w1", "r4"},
			},
			"a writer alone": {
				nil, []string{"1 w1", "0 r1"}, "1 me", yes, holders{"1 w1": m}, []string{"r1"},
			},
			"as many as the limit": {
				nil, []string{"2 l1", "2 l2", "2 l3"}, "1 me", yes, holders{"2 l1": m, "2 l2": m}, []string{"l3"},
			},
			"each by its own limit": {
				nil, []string{"2 l1", "3 l2", "3 l3", "3 l4", "9 l5"}, "1 me", yes,
				holders{"2 l1": m, "3 l2": m, "3 l3": m}, []string{"l4", "l5"},
			},
			"the dead are skipped": {
				nil, []string{"1 d1!", "0 r1", "1 d2!", "0 r2", "0 d3!"}, "1 me", yes, holders{"0 r1": m, "0 r2": m},
				nil,
			},
			"readers behind a dead waiter do not wait for each other": {
				nil, []string{"1 d1!", "0 r1", "0 r2"}, "1 me", yes, holders{"0 r1": m, "0 r2": m}, nil,
			},
			"all are dead": {nil, []string{"1 d1!", "0 d2!"}, "1 me", yes, nobody, nil},
			"not past the other kind": {
				nil, []string{"3 l1", "0 r1", "3 l2"}, "1 me", yes, holders{"3 l1": m}, []string{"r1", "l2"},
			},
			"room for one": {
				holders{"2 us": h}, []string{"2 l1", "2 l2"}, "2 me", yes, holders{"2 us": h, "2 l1": m},
				[]string{"l2"},
			},
			"no room": {
				holders{"2 us": h, "2 we": h}, []string{"2 l1", "9 l2"}, "2 me", yes, nil, []string{"l1", "l2"},
			},
			"a writer waits for the last": {
				holders{"0 us": h}, []string{"1 w1", "0 r1"}, "0 me", yes, nil, []string{"w1", "r1"},
			},
			"a writer after the last": {
				holders{"0 us": -m}, []string{"1 w1", "0 r1"}, "0 me", yes, holders{"1 w1": m}, []string{"r1"},
			},
		}, func(l *lockTest, t turn) {
			if t.after == nil {
				t.after = t.before
			}
			t.before = maps.Clone(t.before)
			if t.before == nil {
				t.before = make(holders)
			}

			t.before[t.who] = h
			for _, call := range []server.Call{
				request(t.who).ReleaseCall(time.Time{}), ReleaseByTokenCall("key", "me"),
			} {
				require.NoError(l, l.rdb.FlushAll(l.Context()).Err())
				l.requireTurn(t, call)
			}
		})
	})
}

// One release hands the lock to thousands of readers, although Lua can pass only 8,000 arguments to
// a command.
func TestRequest_Release_thousandsOfReaders(t *testing.T) {
	t.Parallel()
	const readers = 8200
	l := onReal(t, redistest.Start(t).Client())
	l.setHolders(holders{"1 me": h})
	entry := fmt.Sprint("0 60000 ", l.now()+h.Microseconds(), " 7 ")
	var queue []redis.Z
	entries := make(map[string]string)
	for i := range readers {
		queue = append(queue, redis.Z{Score: float64(i), Member: fmt.Sprint(i)})
		entries[fmt.Sprint(i)] = entry
	}
	require.NoError(t, l.rdb.ZAdd(t.Context(), keysOf("key")[2], queue...).Err())
	require.NoError(t, l.rdb.HSet(t.Context(), keysOf("key")[3], entries).Err())

	l.requireAnswer(yes, request("1 me").ReleaseCall(time.Time{}))
	assert.EqualValues(t, readers, l.rdb.ZCard(t.Context(), keysOf("key")[1]).Val())
	l.requireWaiting()
}

// A waiter whose entry is missing, or cannot be read, does not hold up those behind it.
func TestRequest_Release_unknownEntry(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.setHolders(holders{"1 me": h})
		l.enqueue("1 gone", "1 you")
		require.NoError(t, l.rdb.HDel(t.Context(), keysOf("key")[3], "gone").Err())
		l.setWaiter(0, "odd", "1 60000 soon")
		l.requireAnswer(yes, request("1 me").ReleaseCall(time.Time{}))
		l.requireHolders(holders{"1 you": m})
		l.requireWaiting()
	})
}

// A waiter that leaves the queue hands the lock to those that had to wait only because of it.
func TestRequest_Release_leave(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		each(l, map[string]turn{
			"alone": {holders{"1 us": h}, []string{"1 me"}, "1 me", no, nil, nil},
			"others stay": {
				holders{"1 us": h}, []string{"1 he", "1 me", "1 we"}, "1 me", no, nil, []string{"he", "we"},
			},
			"those behind a writer": {
				holders{"0 us": h}, []string{"1 me", "0 r1", "0 r2"}, "1 me", no,
				holders{"0 us": h, "0 r1": m, "0 r2": m}, nil,
			},
			"those behind a smaller limit": {
				holders{"3 us": h, "3 we": h}, []string{"2 me", "3 l1", "3 l2"}, "2 me", no,
				holders{"3 us": h, "3 we": h, "3 l1": m}, []string{"l2"},
			},
			"those behind one of the other kind": {
				holders{"0 us": h}, []string{"2 me", "0 r1"}, "2 me", no, holders{"0 us": h, "0 r1": m}, nil,
			},
			"those behind another": {
				holders{"0 us": h}, []string{"1 w1", "0 me", "0 r1"}, "0 me", no, nil, []string{"w1", "r1"},
			},
			"the lock was handed to it": {
				holders{"1 me": m}, []string{"1 w1"}, "1 me", yes, holders{"1 w1": m}, nil,
			},
			"the lock is free": {nil, []string{"1 me", "1 w1"}, "1 me", no, holders{"1 w1": m}, nil},
		}, func(l *lockTest, t turn) { l.requireTurn(t, request(t.who).ReleaseCall(time.Time{})) })
	})
}

// listen subscribes to a channel. messages returns what the channel has received.
func (l *lockTest) listen(channel string) (messages func() []string) {
	l.Helper()
	subscription := l.rdb.Subscribe(l.Context(), channel)
	l.Cleanup(func() { _ = subscription.Close() })
	_, err := subscription.Receive(l.Context())
	require.NoError(l, err)
	return func() (all []string) {
		l.Helper()
		require.EqualValues(l, 1, l.rdb.Publish(l.Context(), channel, "the last").Val())
		for {
			message, err := subscription.ReceiveMessage(l.Context())
			require.NoError(l, err)
			if message.Payload == "the last" {
				return all
			}
			all = append(all, message.Payload)
		}
	}
}

// Each waiter that is handed the lock gets one message, with its value and the time of its last
// heartbeat. A waiter whose channel has no subscriber is skipped. It must not get a message,
// because a subscriber on a replica would receive it.
func TestRequest_messages(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		messages := l.listen("channel")
		l.setHolders(holders{"1 me": h})
		alive := l.now() + h.Microseconds()
		for i, waiter := range []struct{ value, channel string }{
			{"r1", "pchannel"}, {"r2", "pnobody"}, {"r3 and metadata", "pchannel"}, {"r4", ""}, {"r5", "pnobody"},
		} {
			l.setWaiter(float64(i+1), waiter.value, fmt.Sprint("0 60000 ", alive, " ", -i, " ", waiter.channel))
		}

		l.requireAnswer(yes, request("1 me").ReleaseCall(time.Time{}))
		l.requireHolders(holders{"0 r1": m, "0 r3 and metadata": m, "0 r4": m})
		l.requireWaiting()
		assert.Equal(t, []string{"0 r1", "-2 r3 and metadata"}, messages())
	})
}

// A holder without permission for PUBLISH and PUBSUB hands the lock over all the same.
func TestRequest_withoutPermission(t *testing.T) {
	t.Parallel()
	redisServer := redistest.Start(t)
	l := onReal(t, redisServer.Client())
	redisServer.SetUser("muted", "on >secret ~* +@all -pubsub "+redistest.NoChannels())
	muted := onReal(t, redisServer.Client(func(o *redis.Options) { o.Username, o.Password = "muted", "secret" }))
	l.setHolders(holders{"1 me": h})
	l.setWaiter(1, "you", fmt.Sprint("1 60000 ", l.now()+h.Microseconds(), " 7 pchannel"))
	muted.requireAnswer(yes, request("1 me").ReleaseCall(time.Time{}))
	l.requireHolders(holders{"1 you": m})
	muted.requireAnswer(waitsFor(m), request("1 me").newEntry(0, "pchannel"))
}
