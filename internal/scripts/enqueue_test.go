package scripts

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/server"
)

// Only a caller that enqueues gets an entry. Heartbeats keep it.
func TestRequest_entries(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		each(l, map[string]holders{
			"exclusive": {"1 you": h}, "shared": {"0 you": h}, "limited": {"2 you": h, "2 her": h},
		}, func(l *lockTest, before holders) {
			l.setHolders(before)
			r := request("1 me")
			for _, call := range []server.Call{r.TakeCall(), r.heartbeat(""), r.ShortenCall(m)} {
				l.requireAnswer(no, call)
				l.requireWaiting()
			}

			l.requireAnswer(waitsFor(h), r.newEntry(0, ""))
			for _, call := range []server.Call{r.heartbeat(""), r.newEntry(m, "")} {
				l.requireAnswer(waitsFor(h), call)
				l.requireWaiting("me")
			}

			l.requireAnswer(no, r.ReleaseCall(time.Time{}))
			l.requireAnswer(no, r.heartbeat(""))
			l.requireWaiting()
			l.requireHolders(before)
		})

		// A heartbeat does not take a free lock. The waiter may have had it since, and released it.
		l.Run("free", func(t *testing.T) {
			l := l.with(t)
			for _, who := range []string{"0 me", "1 me", "2 me"} {
				require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
				l.requireAnswer(no, request(who).heartbeat(""))
				l.requireHolders(nobody)
			}
		})
	})
}

// A turn is a call in the middle of a queue, its answer, and who holds the lock and who waits after
// it.
type turn struct {
	before  holders
	queue   []string
	who     string
	want    answer
	after   holders // nil: as before
	waiting []string
}

// requireTurn runs the call of a turn.
func (l *lockTest) requireTurn(t turn, call server.Call) {
	l.Helper()
	l.setHolders(t.before)
	l.enqueue(t.queue...)
	l.requireAnswer(t.want, call)
	if t.after == nil {
		t.after = t.before
	}

	l.requireHolders(t.after)
	l.requireWaiting(t.waiting...)
}

// A waiter that leaves keeps a lock that it was handed, with a whole TTL. It never takes one.
func TestRequest_LeaveCall(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		each(l, map[string]turn{
			"waiting": {
				before: holders{"1 you": h}, queue: []string{"1 me", "1 we"}, who: "1 me",
				want: no, waiting: []string{"we"},
			},
			"handed over": {
				before: holders{"1 me": soon}, queue: []string{"1 we"}, who: "1 me",
				want: yes, after: holders{"1 me": m}, waiting: []string{"we"},
			},
			"handed a place": {
				before: holders{"2 me": soon, "2 you": h}, who: "2 me",
				want: yes, after: holders{"2 me": m, "2 you": h},
			},
			"a writer before a reader": {
				before: holders{"0 you": h}, queue: []string{"1 me", "0 we"}, who: "1 me",
				want: no, after: holders{"0 you": h, "0 we": m},
			},
			"free": {who: "1 me", want: no, after: nobody},
		}, func(l *lockTest, t turn) { l.requireTurn(t, request(t.who).LeaveCall()) })
	})
}

func TestRequest_turns(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		each(l, map[string]turn{
			"free":          {nil, nil, "1 me", yes, holders{"1 me": m}, nil},
			"free, shared":  {nil, nil, "0 me", yes, holders{"0 me": m}, nil},
			"free, limited": {nil, nil, "2 me", yes, holders{"2 me": m}, nil},
			"room": {
				holders{"2 you": h}, nil, "2 me", yes, holders{"2 you": h, "2 me": m}, nil,
			},
			"room, shared": {
				holders{"0 you": h, "0 us": h}, nil, "0 me", yes, holders{"0 you": h, "0 us": h, "0 me": m}, nil,
			},
			"one is gone": {
				holders{"2 us": -m, "2 we": 3 * m}, nil, "2 me", yes, holders{"2 we": 3 * m, "2 me": m}, nil,
			},
			"full": {
				holders{"2 us": 5 * m, "2 we": 3 * m}, nil, "2 me", waitsFor(3 * m), nil, []string{"me"},
			},
			"full, beside one who is gone": {
				holders{"2 us": h, "2 we": h, "2 he": -m}, nil, "2 me", waitsFor(h),
				holders{"2 us": h, "2 we": h, "2 he": -m}, []string{"me"},
			},
			"exclusive": {
				holders{"1 you": 2 * m}, nil, "1 me", waitsFor(2 * m), nil, []string{"me"},
			},
			"readers behind a writer": {
				holders{"1 you": 2 * m}, []string{"0 we"}, "0 me", waitsFor(2 * m), nil, []string{"we", "me"},
			},
			"mine": {
				holders{"2 me": h, "2 us": h}, []string{"2 we"}, "2 me", yes, nil, []string{"we"},
			},
			"mine, for less": {
				holders{"1 me": soon}, []string{"2 we"}, "1 me", yes, holders{"1 me": m}, []string{"we"},
			},
			"a writer is not passed": {
				holders{"0 you": h}, []string{"1 we"}, "0 me", waitsFor(h), nil, []string{"we", "me"},
			},
			"nor is a smaller limit": {
				holders{"3 us": 3 * m, "3 we": h}, []string{"2 he"}, "3 me", waitsFor(3 * m), nil, []string{"he", "me"},
			},
			"behind the dead": {
				holders{"0 us": h}, []string{"1 we!"}, "0 me", yes, holders{"0 us": h, "0 me": m}, nil,
			},
			"behind the dead, free": {nil, []string{"1 we!", "0 he!"}, "1 me", yes, holders{"1 me": m}, nil},
			"behind those who fit": {
				holders{"3 us": h}, []string{"3 we", "3 he!"}, "3 me", yes, holders{"3 us": h, "3 we": m, "3 me": m},
				nil,
			},
			"behind those who fill it": {
				holders{"3 us": h}, []string{"3 we", "3 he"}, "3 me", waitsFor(m),
				holders{"3 us": h, "3 we": m, "3 he": m}, []string{"me"},
			},
			"a writer behind those who fit": {
				holders{"3 us": h}, []string{"3 we"}, "1 me", waitsFor(m), holders{"3 us": h, "3 we": m},
				[]string{"me"},
			},
			"a writer behind readers": {
				holders{"0 us": 2 * m, "0 we": 3 * m}, nil, "1 me", waitsFor(2 * m), nil, []string{"me"},
			},
			"the lock was handed to another": {
				nil, []string{"1 we"}, "1 me", waitsFor(m), holders{"1 we": m}, []string{"me"},
			},
		}, func(l *lockTest, t turn) { l.requireTurn(t, request(t.who).newEntry(0, "")) })
	})
}

// The queue is in the order in which callers first enqueued, even if an entry was removed
// meanwhile.
func TestRequest_order(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.setHolders(holders{"1 holder": h})
		for _, value := range []string{"first", "second"} {
			l.requireAnswer(waitsFor(h), request("1 "+value).newEntry(0, ""))
		}
		l.requireAnswer(waitsFor(h), request("1 enqueues again").newEntry(h, ""))
		l.requireAnswer(waitsFor(h), request("1 third").newEntry(0, ""))
		l.requireAnswer(waitsFor(h), request("1 second").newEntry(2*h, ""))
		l.requireWaiting("enqueues again", "first", "second", "third")
	})
}

// A new waiter is behind all others, even if the server's clock was set back.
func TestRequest_order_clockSetBack(t *testing.T) {
	t.Parallel()
	l := onEmbedded(t)
	l.setHolders(holders{"1 holder": h})
	for _, value := range []string{"first", "second", "third"} {
		l.requireAnswer(waitsFor(h), request("1 "+value).newEntry(0, ""))
		l.embedded.SetTime(time.UnixMicro(l.now()).Add(-h))
	}
	l.requireWaiting("first", "second", "third")
}

// An entry says what the scripts have to know of a waiter. Both keys of the queue expire without
// heartbeats.
func TestRequest_entry(t *testing.T) {
	t.Parallel()
	l := onEmbedded(t)
	l.setHolders(holders{"1 holder": h})
	r := request("3 me")
	entry := func(alive time.Duration) {
		t.Helper()
		want := fmt.Sprint("3 60000 ", l.now()+alive.Microseconds(), " -5 ")
		assert.Equal(t, want, l.rdb.HGet(t.Context(), keysOf("key")[3], "me").Val())
		for _, key := range keysOf("key")[2:] {
			assert.Equal(t, alive+10*time.Second, l.rdb.PTTL(t.Context(), key).Val())
		}
	}

	l.requireAnswer(waitsFor(h), r.EnqueueCall(false, 0, 3*time.Second, -5, ""))
	assert.EqualValues(t, l.now(), l.rdb.ZScore(t.Context(), keysOf("key")[2], "me").Val())
	entry(3 * time.Second)
	l.embedded.SetTime(time.UnixMicro(l.now()).Add(time.Second))
	l.requireAnswer(waitsFor(h), r.EnqueueCall(true, 1, 4*time.Second, -5, ""))
	entry(4 * time.Second)
}

// A waiter that gets the lock by its own command learns that from the reply. It needs no message,
// nor a channel that works.
func TestRequest_noMessageToTheCaller(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		messages := l.listen("channel")
		for _, channel := range []string{"pchannel", "pnobody", ""} {
			for _, call := range []server.Call{
				request("1 me").newEntry(m, channel), request("1 me").heartbeat(channel),
			} {
				require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
				l.enqueue("1 dead!", "1 me")
				l.requireAnswer(yes, call)
				l.requireHolders(holders{"1 me": m})
				l.requireWaiting()
			}
		}
		assert.Empty(t, messages())
	})
}

// A waiter without room keeps its position, even if nobody listens to its channel: its client may
// be reconnecting.
func TestRequest_notOvertaken(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.setHolders(holders{"0 us": h})
		l.setWaiter(1, "writer", fmt.Sprint("1 60000 ", l.now()+h.Microseconds(), " 7 pnobody"))
		l.requireAnswer(waitsFor(h), request("0 me").newEntry(0, ""))
		l.requireWaiting("writer", "me")
	})
}

// If nobody listens to a waiter's channel, the reply says so. The waiter sends more heartbeats from
// then on, so it is not passed over.
func TestRequest_unheard(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.setHolders(holders{"1 you": h})
		messages := l.listen("channel")
		l.requireAnswer(answer{waits: true, left: h}, request("1 heard").newEntry(0, "pchannel"))
		l.requireAnswer(answer{waits: true, left: h, unheard: true}, request("1 unheard").newEntry(0, "pnobody"))
		l.requireAnswer(yes, request("1 you").ReleaseCall(time.Time{}))
		l.requireHolders(holders{"1 heard": m})
		l.requireAnswer(yes, request("1 heard").ReleaseCall(time.Time{}))
		l.requireHolders(holders{"1 unheard": m})
		assert.Equal(t, []string{"7 heard"}, messages())
		l.requireAnswer(yes, request("1 unheard").heartbeat("pnobody"))
	})
}

// The reply to a waiter says when the first holder's TTL ends, in milliseconds that are rounded up.
// It is negative if there is no TTL.
func TestRequest_left(t *testing.T) {
	t.Parallel()
	l := onEmbedded(t)
	l.grain = 1
	for left, want := range map[time.Duration]time.Duration{
		m: m, time.Microsecond: time.Millisecond, time.Millisecond: time.Millisecond,
		1001 * time.Microsecond: 2 * time.Millisecond,
	} {
		require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
		l.setHolders(holders{"2 you": h, "2 her": left, "2 him": -m})
		l.requireAnswer(waitsFor(want), request("2 me").newEntry(0, ""))
	}

	for _, ofAnotherProgram := range []string{"somebody else", ""} {
		require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
		require.NoError(t, l.rdb.Set(t.Context(), "key", ofAnotherProgram, 0).Err())
		assert.Negative(t, l.run(request("1 me").newEntry(0, "")).left)
	}
}

// A waiter learns how many others are ahead of it.
func TestRequest_ahead(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.setHolders(holders{"1 holder": h})
		l.enqueue("1 dead!")
		ahead := func(call server.Call) any {
			t.Helper()
			r := l.server.Run(t.Context(), call)
			require.Len(t, r.List, 3, "%v", r.Err)
			return r.List[2]
		}

		me, you := request("1 me"), request("1 you")
		assert.EqualValues(t, 0, ahead(me.newEntry(0, "")), "behind one who has missed its heartbeats")
		assert.EqualValues(t, 1, ahead(you.newEntry(0, "")))
		l.requireAnswer(no, me.ReleaseCall(time.Time{}))
		assert.EqualValues(t, 0, ahead(you.heartbeat("")))
	})
}

// A waiter with frequent heartbeats does not make the queue expire before the next heartbeat of
// another.
func TestRequest_queueExpires(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.setHolders(holders{"1 me": h})
		seldom, often := request("1 seldom"), request("1 often")
		l.requireAnswer(waitsFor(h), seldom.EnqueueCall(false, 0, 5*m, 7, ""))
		l.requireAnswer(waitsFor(h), often.EnqueueCall(false, 0, 3*time.Second, 7, ""))
		for _, key := range keysOf("key")[2:] {
			assert.Greater(t, l.rdb.PTTL(t.Context(), key).Val(), 4*m, key)
		}
	})
}

// A reader's TTL has ended, and its key lasts for the rest of the millisecond. It does not make a
// semaphore's caller fail.
func TestRequest_otherKindIsGone(t *testing.T) {
	t.Parallel()
	l := onEmbedded(t)
	l.setHolders(holders{"0 you": -1})
	assert.NoError(t, l.server.Run(t.Context(), request("2 me").TakeCall()).Err)
}
