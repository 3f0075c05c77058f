package scripts

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
	"github.com/bsm/redislock/internal/server"
)

func TestMain(m *testing.M) { os.Exit(redistest.Main(m)) }

// Durations that a slow machine does not confuse.
const (
	soon = 20 * time.Second
	m    = time.Minute
	h    = time.Hour
)

// A lockTest runs scripts for the lock of the key "key".
type lockTest struct {
	*testing.T
	rdb    *redis.Client
	server *server.Server
	grain  time.Duration // to which times are compared

	embedded *miniredis.Miniredis // nil: a real server
}

// onMovingSlot replaces both servers of onBoth while it is set.
var onMovingSlot func(t *testing.T) *lockTest

// onBoth runs a test on the embedded server, whose clock stands still, and on a real one.
func onBoth(t *testing.T, test func(t *testing.T, l *lockTest)) {
	if onMovingSlot != nil {
		test(t, onMovingSlot(t))
		return
	}
	t.Parallel()
	t.Run("embedded", func(t *testing.T) {
		t.Parallel()
		test(t, onEmbedded(t))
	})

	t.Run("real", func(t *testing.T) {
		t.Parallel()
		test(t, onReal(t, redistest.Start(t).Client()))
	})
}

func onEmbedded(t *testing.T) *lockTest {
	embedded := redistest.Embedded(t)
	embedded.SetTime(time.UnixMicro(1_700_000_000_123_456))
	rdb := redistest.Client(t, embedded.Addr())
	return &lockTest{T: t, rdb: rdb, server: server.New(rdb), grain: time.Microsecond, embedded: embedded}
}

func onReal(t *testing.T, rdb *redis.Client) *lockTest {
	return &lockTest{T: t, rdb: rdb, server: server.New(rdb), grain: m}
}

func (l *lockTest) with(t *testing.T) *lockTest {
	inner := *l
	inner.T = t
	return &inner
}

// each runs a test for each row of a table, on an empty server.
func each[Row any](l *lockTest, rows map[string]Row, test func(l *lockTest, row Row)) {
	for name, row := range rows {
		l.Run(name, func(t *testing.T) {
			require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
			test(l.with(t), row)
		})
	}
}

// now is the server's time in microseconds.
func (l *lockTest) now() int64 {
	l.Helper()
	now, err := l.rdb.Time(l.Context()).Result()
	require.NoError(l, err)
	return now.UnixMicro()
}

func (l *lockTest) about(d time.Duration) time.Duration { return d.Round(l.grain) }

// holders has the rest of the TTL of each holder. A holder is written as "limit value". An
// exclusive one has the limit 1, and is alone.
type holders map[string]time.Duration

// end returns when the keys expire, in milliseconds: with the last of several holders. If all TTLs
// have passed, these tests leave the keys there for a minute.
func (l *lockTest) end(all holders) int64 {
	l.Helper()
	last := slices.Max(slices.Collect(maps.Values(all)))
	if last <= 0 {
		last = m
	}
	return (l.now() + last.Microseconds() + 999) / 1000
}

// setBeside sets the several holders of a lock, but not its key.
func (l *lockTest) setBeside(all holders) {
	l.Helper()
	for holder, left := range all {
		score := float64(l.now() + left.Microseconds())
		require.NoError(l, l.rdb.ZAdd(l.Context(), keysOf("key")[1], redis.Z{Score: score, Member: holder}).Err())
	}
}

func (l *lockTest) setHolders(all holders) {
	l.Helper()
	for holder, left := range all {
		if value, exclusive := strings.CutPrefix(holder, "1 "); exclusive {
			require.NoError(l, l.rdb.Set(l.Context(), "key", value, left).Err())
			return
		}
	}

	if len(all) == 0 {
		return
	}

	l.setBeside(all)
	require.NoError(l, l.rdb.Set(l.Context(), "key", "", 0).Err())
	require.NoError(l, l.rdb.Do(l.Context(), "pexpireat", "key", l.end(all)).Err())
	require.NoError(l, l.rdb.Do(l.Context(), "pexpireat", keysOf("key")[1], l.end(all)).Err())
}

// requireHolders requires that exactly these holders have the lock, and that all keys expire with
// the last of them.
func (l *lockTest) requireHolders(want holders) {
	l.Helper()
	require.Equal(l, l.rounded(want), l.rounded(l.holders()))
	if len(want) == 0 {
		require.Zero(l, l.rdb.Exists(l.Context(), keysOf("key")[:2]...).Val())
		return
	}

	if l.rdb.Get(l.Context(), "key").Val() == "" {
		left := time.Duration(l.end(want)*1000-l.now()) * time.Microsecond
		for _, key := range keysOf("key")[:2] {
			require.Equal(l, l.about(left).Truncate(time.Millisecond), l.about(l.rdb.PTTL(l.Context(), key).Val()), key)
		}
	}
}

func (l *lockTest) rounded(all holders) holders {
	rounded := make(holders)
	for holder, left := range all {
		rounded[holder] = l.about(left)
	}
	return rounded
}

func (l *lockTest) holders() holders {
	l.Helper()
	value, err := l.rdb.Get(l.Context(), "key").Result()
	if err == redis.Nil {
		return nil
	}

	require.NoError(l, err)
	if value != "" {
		return holders{"1 " + value: l.rdb.PTTL(l.Context(), "key").Val()}
	}

	all := make(holders)
	found, err := l.rdb.ZRangeWithScores(l.Context(), keysOf("key")[1], 0, -1).Result()
	require.NoError(l, err)
	for _, z := range found {
		all[z.Member.(string)] = time.Duration(int64(z.Score)-l.now()) * time.Microsecond
	}
	return all
}

// enqueue adds waiters to the queue, each written as "limit value". They have no channel, and a TTL
// of a minute. A waiter with an exclamation mark has missed its heartbeats.
func (l *lockTest) enqueue(waiters ...string) {
	l.Helper()
	for i, waiter := range waiters {
		alive := l.now() + h.Microseconds()
		waiter, dead := strings.CutSuffix(waiter, "!")
		if dead {
			alive = l.now() - 1
		}

		limit, value, _ := strings.Cut(waiter, " ")
		l.setWaiter(float64(i+1), value, fmt.Sprint(limit, " 60000 ", alive, " 7 "))
	}
}

func (l *lockTest) setWaiter(since float64, value, entry string) {
	l.Helper()
	require.NoError(l, l.rdb.ZAdd(l.Context(), keysOf("key")[2], redis.Z{Score: since, Member: value}).Err())
	require.NoError(l, l.rdb.HSet(l.Context(), keysOf("key")[3], value, entry).Err())
}

// requireWaiting requires that exactly these waiters are in the queue, in this order.
func (l *lockTest) requireWaiting(want ...string) {
	l.Helper()
	got, err := l.rdb.ZRange(l.Context(), keysOf("key")[2], 0, -1).Result()
	require.NoError(l, err)
	require.Equal(l, append([]string{}, want...), got)
	entries, err := l.rdb.HKeys(l.Context(), keysOf("key")[3]).Result()
	require.NoError(l, err)
	require.ElementsMatch(l, want, entries)
}

// An answer is the reply of a script.
type answer struct {
	number int64 // 1, or the fencing token, for yes; 0 for no

	waits   bool
	left    time.Duration // until the TTL of a holder ends
	unheard bool          // nobody listens to the waiter's channel
}

var yes, no = answer{number: 1}, answer{}

func waitsFor(left time.Duration) answer { return answer{waits: true, left: left} }

func (l *lockTest) run(call server.Call) answer {
	l.Helper()
	call.BySet = false
	r := l.server.Run(l.Context(), call)
	require.NoError(l, r.Err)
	if r.List == nil {
		return answer{number: r.Reply}
	}

	require.Len(l, r.List, 3)
	left := time.Duration(r.List[0].(int64)) * time.Millisecond
	return answer{waits: true, left: left, unheard: r.List[1].(int64) == 0}
}

func (l *lockTest) requireAnswer(want answer, call server.Call) {
	l.Helper()
	got := l.run(call)
	want.left, got.left = l.about(want.left), l.about(got.left)
	require.Equal(l, want, got)
}

// request returns a request with a TTL of a minute. who is written as "limit value".
func request(who string) *Request {
	limit, value, _ := strings.Cut(who, " ")
	r := &Request{Keys: []string{"key"}, Value: [1]any{value}, TokenLength: int32(len(value)), TTL: m, PassesOn: true}
	_, _ = fmt.Sscan(limit, &r.Limit)
	return r
}

// newEntry returns the call that enqueues. The caller has been waiting for the given time, and
// counts as alive for an hour.
func (r *Request) newEntry(waited time.Duration, channel string) server.Call {
	return r.EnqueueCall(false, waited, h, 7, channel)
}

// heartbeat returns the call that renews the entry for an hour.
func (r *Request) heartbeat(channel string) server.Call {
	return r.EnqueueCall(true, m, h, 7, channel)
}

// A change is a call for a lock, its answer, and the holders before and after it.
type change struct {
	before holders
	who    string // "limit value" of the caller
	want   answer
	after  holders // nil: as before
}

func (l *lockTest) requireChange(c change, call server.Call) {
	l.Helper()
	l.setHolders(c.before)
	l.requireAnswer(c.want, call)
	if c.after == nil {
		c.after = c.before
	}

	l.requireHolders(c.after)
	l.requireWaiting()
}

var nobody = holders{}

// A caller gets the lock if it is free, or if there is room for it beside the holders.
func TestRequest_Lock(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		each(l, map[string]change{
			"free":            {nil, "2 me", yes, holders{"2 me": m}},
			"free, shared":    {nil, "0 me", yes, holders{"0 me": m}},
			"free, exclusive": {nil, "1 me", yes, holders{"1 me": m}},
			"room":            {holders{"2 you": h}, "2 me", yes, holders{"2 you": h, "2 me": m}},
			"room, shared": {
				holders{"0 you": h, "0 her": 2 * m}, "0 me", yes, holders{"0 you": h, "0 her": 2 * m, "0 me": m},
			},
			"the last to end":              {holders{"2 you": soon}, "2 me", yes, holders{"2 you": soon, "2 me": m}},
			"full":                         {holders{"2 you": h, "2 her": h}, "2 me", no, nil},
			"full, beside one who is gone": {holders{"2 you": h, "2 her": h, "2 him": -m}, "2 me", no, nil},
			"one is gone": {
				holders{"2 you": h, "2 her": -m}, "2 me", yes, holders{"2 you": h, "2 me": m},
			},
			"a smaller limit of one's own": {holders{"9 you": h, "9 her": h, "9 him": h}, "2 me", no, nil},
			"a larger limit of one's own": {
				holders{"2 you": h, "2 her": h}, "3 me", yes, holders{"2 you": h, "2 her": h, "3 me": m},
			},
			"one's own": {
				holders{"2 me": soon, "2 you": h}, "2 me", yes, holders{"2 me": m, "2 you": h},
			},
			"one's own, for longer":       {holders{"2 me": h, "2 you": h}, "2 me", yes, nil},
			"a value that begins like it": {holders{"2 me too": h, "2 you": h}, "2 me", no, nil},
			"a value that it begins with": {holders{"2 m": h, "2 you": h}, "2 me", no, nil},
			"shared beside exclusive":     {holders{"1 you": h}, "0 me", no, nil},
			"a limit beside exclusive":    {holders{"1 me": h}, "2 me", no, nil},
			"exclusive beside shared":     {holders{"0 me": h}, "1 me", no, nil},
			"exclusive beside a limit":    {holders{"2 you": h}, "1 me", no, nil},
			"exclusive beside exclusive":  {holders{"1 you": h}, "1 me", no, nil},
			"exclusive, one's own":        {holders{"1 me": h}, "1 me", yes, nil},
		}, func(l *lockTest, c change) { l.requireChange(c, request(c.who).TakeCall()) })
	})
}

// Callers with the same token are one holder, whatever their metadata is. The value is that of the
// latest call. The TTL is the longest, because another call may rely on it.
func TestRequest_Lock_byToken(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		each(l, map[string]change{
			"free": {nil, "2 me+", yes, holders{"2 me+": m}},
			"the same": {
				holders{"2 me+": soon, "2 you": h}, "2 me+", yes, holders{"2 me+": m, "2 you": h},
			},
			"other metadata": {
				holders{"2 me-": h, "2 you": soon}, "2 me+", yes, holders{"2 me+": h, "2 you": soon},
			},
			"other metadata, alone": {holders{"2 me-": soon}, "2 me+", yes, holders{"2 me+": m}},
			"other metadata, a reader": {
				holders{"0 me-": h, "0 you": soon}, "0 me+", yes, holders{"0 me+": h, "0 you": soon},
			},
			"another limit": {
				holders{"3 me+": h, "3 you": h}, "2 me+", yes, holders{"2 me+": h, "3 you": h},
			},
			"another token, full": {holders{"2 you": h, "2 her": h}, "2 me+", no, nil},
			"expired":             {holders{"2 me-": -m, "2 you": h, "2 her": h}, "2 me+", no, nil},
			"released, but kept":  {holders{"2 me-" + Released: h, "2 you": h}, "2 me+", no, nil},
			"released, and held again": {
				holders{"3 me-" + Released: 2 * h, "3 me-": h, "3 you": h}, "3 me+", yes,
				holders{"3 me-" + Released: 2 * h, "3 me+": h, "3 you": h},
			},
			"released, and room": {
				holders{"2 me-" + Released: h}, "2 me+", yes, holders{"2 me-" + Released: h, "2 me+": m},
			},
			"an exclusive lock of its": {holders{"1 me-": h}, "2 me+", no, nil},
		}, func(l *lockTest, c change) {
			r := request(c.who)
			r.TokenLength, r.SharedToken = int32(len("me")), true
			l.requireChange(c, r.TakeCall())
		})
	})
}

// A refresh sets the TTL of the caller's own lock, and finds out whether the lock has ended.
func TestRequest_Refresh(t *testing.T) {
	rows := map[string]change{
		"longer": {
			holders{"2 me": soon, "2 you": soon}, "2 me", yes, holders{"2 me": m, "2 you": soon},
		},
		"longer, exclusive":       {holders{"1 me": soon}, "1 me", yes, holders{"1 me": m}},
		"is gone":                 {holders{"2 me": -m, "2 you": h}, "2 me", no, nil},
		"is gone, alone":          {holders{"2 me": -m}, "2 me", no, nil},
		"another is gone":         {holders{"2 me": soon, "2 you": -m}, "2 me", yes, holders{"2 me": m}},
		"not held":                {holders{"2 you": h}, "2 me", no, nil},
		"not held, exclusive":     {holders{"1 you": h}, "1 me", no, nil},
		"free":                    {nobody, "2 me", no, nil},
		"free, exclusive":         {nobody, "1 me", no, nil},
		"held with another limit": {holders{"3 me": h}, "2 me", no, nil},
		"held with another kind":  {holders{"0 me": h}, "2 me", no, nil},
		"beside more than one's limit": {
			holders{"2 me": soon, "9 you": h, "9 her": h}, "2 me", yes, holders{"2 me": m, "9 you": h, "9 her": h},
		},
	}

	onBoth(t, func(t *testing.T, l *lockTest) {
		for _, exactly := range []bool{false, true} {
			l.Run(fmt.Sprint("exactly: ", exactly), func(t *testing.T) {
				each(l.with(t), rows, func(l *lockTest, c change) {
					call := request(c.who).RenewCall(m)
					if exactly {
						call = request(c.who).ShortenCall(m)
					}
					l.requireChange(c, call)
				})
			})
		}

		// Only a refresh by the holder shortens a TTL.
		each(l, map[string]holders{
			"one of several": {"2 me": h, "2 you": soon}, "the only reader": {"0 me": h}, "exclusive": {"1 me": h},
		}, func(l *lockTest, before holders) {
			who := slices.Sorted(maps.Keys(before))[0]
			after := maps.Clone(before)
			after[who] = m
			l.requireChange(change{before, who, answer{number: KeptLonger}, nil}, request(who).RenewCall(m))
			l.requireChange(change{before, who, yes, after}, request(who).ShortenCall(m))
		})
	})
}

// The list of several holders means nothing if the lock's key is gone, or has an exclusive holder.
func TestRequest_stale(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		stale := holders{"2 me": h, "2 you": h}
		for _, before := range []holders{nobody, {"1 me": h}, {"1 you": h}} {
			require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
			l.setBeside(stale)
			l.setHolders(before)
			r := request("2 me")
			for _, call := range []server.Call{
				r.ShortenCall(m), r.RenewCall(m), r.heartbeat(""), r.ReleaseCall(time.Time{}),
				ReleaseByTokenCall("key", "her"),
			} {
				l.requireAnswer(no, call)
				assert.Equal(t, l.rounded(before), l.rounded(l.holders()))
			}

			if len(before) > 0 {
				l.requireAnswer(no, r.TakeCall())
				assert.Equal(t, l.rounded(before), l.rounded(l.holders()))
				continue
			}

			l.requireAnswer(yes, r.TakeCall())
			l.requireHolders(holders{"2 me": m})
		}
	})
}

// A former holder is still in the list of several, but an exclusive holder has the lock. No script
// takes the former holder for a current one.
func TestRequest_staleBesideAnExclusiveHolder(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.setBeside(holders{"2 me": 5 * m, "2 her": 5 * m})
		l.setHolders(holders{"1 you": h})
		byToken := request("2 me+")
		byToken.TokenLength = int32(len("me"))
		byToken.SharedToken = true

		l.requireAnswer(no, byToken.TakeCall())
		l.requireAnswer(no, request("2 me").TTLCall())
		assert.Len(t, l.server.Run(t.Context(), InspectCall("key", false)).List[0], 1)

		l.requireAnswer(waitsFor(h), request("1 waiter").newEntry(0, ""))
		l.requireAnswer(yes, request("1 you").ReleaseCall(time.Time{}))
		l.requireHolders(holders{"1 waiter": m})
	})
}

// One of several holders has no time left once its TTL has passed, although the others keep the
// keys.
func TestRequest_TTL(t *testing.T) {
	t.Parallel()
	l := onEmbedded(t)
	l.setHolders(holders{"2 me": -m, "2 you": h})
	l.requireAnswer(no, request("2 me").TTLCall())
	l.requireAnswer(answer{number: h.Milliseconds()}, request("2 you").TTLCall())
}

// A call for an exclusive lock may name no other key. It works all the same if readers have the
// lock.
func TestRequest_exclusiveBesideReaders(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		l.setHolders(holders{"0 you": h})
		l.requireAnswer(no, request("1 me").ConfirmCall())

		r := l.server.Run(t.Context(), InspectCall("key", true))
		assert.Equal(t, server.Result{List: []any{[]any{}, []any{}}}, r)
	})
}

// One key cannot have readers and a semaphore. A caller of the other kind gets an error, and
// nothing changes.
func TestRequest_otherKind(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		type row struct {
			before holders
			who    string
		}
		each(l, map[string]row{
			"shared beside a limit": {holders{"2 you": h}, "0 me"},
			"a limit beside shared": {holders{"0 you": h}, "2 me"},
		}, func(l *lockTest, row row) {
			l.setHolders(row.before)
			l.enqueue(row.who, "1 you")
			r, other := request(row.who), request(row.who)
			other.Value[0] = "her"
			for _, call := range []server.Call{other.TakeCall(), other.newEntry(0, ""), r.heartbeat("")} {
				assert.ErrorContains(l, l.server.Run(l.Context(), call).Err, "OTHERKIND")
				l.requireHolders(row.before)
				l.requireWaiting("me", "you")
			}
		})
	})
}

// A TTL that ends at this very microsecond has ended. A waiter that is alive until this microsecond
// is still alive.
func TestRequest_atTheMoment(t *testing.T) {
	t.Parallel()
	l := onEmbedded(t)
	const micro = time.Microsecond
	each(l, map[string]change{
		"ends next":       {holders{"2 you": h, "2 her": micro}, "2 me", no, nil},
		"ends now":        {holders{"2 you": h, "2 her": 0}, "2 me", yes, holders{"2 you": h, "2 me": m}},
		"one's own, next": {holders{"2 you": h, "2 me": micro}, "2 me", yes, holders{"2 you": h, "2 me": m}},
		"a fraction":      {holders{"3 you": m + micro}, "3 me", yes, holders{"3 you": m + micro, "3 me": m}},
	}, func(l *lockTest, c change) { l.requireChange(c, request(c.who).TakeCall()) })

	each(l, map[string]change{
		"ends next":        {holders{"2 me": micro}, "2 me", yes, holders{"2 me": m}},
		"ends now":         {holders{"2 me": 0, "2 you": h}, "2 me", no, nil},
		"ends now, shared": {holders{"0 me": 0}, "0 me", no, nil},
	}, func(l *lockTest, c change) { l.requireChange(c, request(c.who).ShortenCall(m)) })

	for _, release := range []server.Call{request("2 me").ReleaseCall(time.Time{}), ReleaseByTokenCall("key", "me")} {
		each(l, map[string]change{
			"ends next": {holders{"2 me": micro, "2 you": h}, "2 me", yes, holders{"2 you": h}},
			"ends now":  {holders{"2 me": 0, "2 you": h}, "2 me", no, nil},
		}, func(l *lockTest, c change) { l.requireChange(c, release) })
	}

	l.setHolders(holders{"2 me": 0, "2 you": h})
	assert.Len(t, l.server.Run(t.Context(), InspectCall("key", false)).List[0], 1)

	for since, served := range map[int64]holders{0: {"1 waiter": time.Millisecond}, -1: {"1 me": m}} {
		require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
		l.setWaiter(1, "waiter", fmt.Sprint("1 60000 ", l.now()+since, " 7 "))
		l.run(request("1 me").newEntry(0, ""))
		l.requireHolders(served)
	}
}

// Each new holder gets the next fencing token. A waiter that was handed the lock gets it with its
// next command. Calls with one custom token are one holder, which keeps its number.
func TestRequest_fence(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		require.NoError(t, l.rdb.Set(t.Context(), "{key}counter", 7, 0).Err())
		fenced := func(who string) *Request {
			r := request(who)
			r.Fence = "{key}counter"
			return r
		}

		l.requireAnswer(answer{number: 8}, fenced("2 me").TakeCall())
		l.requireAnswer(answer{number: 9}, fenced("2 you").newEntry(0, ""))
		l.requireAnswer(no, fenced("2 her").TakeCall())
		l.requireAnswer(waitsFor(m), fenced("2 her").newEntry(0, ""))
		l.requireAnswer(answer{number: 10}, fenced("2 me").ConfirmCall())
		l.requireAnswer(yes, fenced("2 me").ReleaseCall(time.Time{}))
		l.requireAnswer(answer{number: 11}, fenced("2 her").heartbeat("pnobody"))

		byToken := func(who string) server.Call {
			r := fenced(who)
			r.TokenLength, r.SharedToken = int32(len("us")), true
			return r.TakeCall()
		}

		l.requireAnswer(yes, fenced("2 you").ReleaseCall(time.Time{}))
		l.requireAnswer(answer{number: 12}, byToken("2 us+"))
		l.requireAnswer(answer{number: 12}, byToken("2 us+"))

		// A refresh keeps the number. With a new one, storage would refuse writes of the earlier
		// calls.
		l.requireAnswer(yes, request("2 us+").RenewCall(2*m))
		l.requireAnswer(answer{number: 12}, byToken("3 us-"))
		l.requireAnswer(yes, request("3 us-").ReleaseCall(time.Now().Add(h)))
		l.requireAnswer(answer{number: 13}, byToken("3 us-"))
		assert.Equal(t, "13", l.rdb.Get(t.Context(), "{key}counter").Val())

		// The lock does not fill up with the fencing tokens of holders that have crashed.
		for i := range 20 {
			l.run(byToken(fmt.Sprintf("9 %02d", i)))
			require.NoError(t, l.rdb.ZRem(t.Context(), keysOf("key")[1], fmt.Sprintf("9 %02d", i)).Err())
		}

		l.requireAnswer(answer{number: 13}, byToken("3 us-"))
		assert.Less(t, l.rdb.ZCard(t.Context(), keysOf("key")[1]).Val(), int64(10))
	})
}

// An exclusive waiter whose lock replicas have to confirm gets its fencing token with that call.
func TestRequest_fence_confirmed(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		require.NoError(t, l.rdb.Set(t.Context(), "{key}counter", 7, 0).Err())
		l.setHolders(holders{"1 me": m})
		r := request("1 me")
		r.Fence = "{key}counter"
		l.requireAnswer(answer{number: 8}, r.ConfirmCall())
	})
}

// A custom token keeps its fencing token even if one of its calls has no counter. The number of any
// other holder is not stored.
func TestRequest_fence_callWithoutACounter(t *testing.T) {
	onBoth(t, func(t *testing.T, l *lockTest) {
		require.NoError(t, l.rdb.Set(t.Context(), "{key}counter", 7, 0).Err())
		take := func(who, fence string, sharedToken bool) server.Call {
			r := request(who)
			r.Fence = fence
			r.TokenLength = int32(len("us"))
			r.SharedToken = sharedToken
			return r.TakeCall()
		}

		l.requireAnswer(answer{number: 8}, take("2 me", "{key}counter", false))
		l.requireHolders(holders{"2 me": m})

		l.requireAnswer(answer{number: 9}, take("2 us+", "{key}counter", true))
		l.requireAnswer(yes, take("2 us-", "", true))
		l.requireAnswer(answer{number: 9}, take("2 us+", "{key}counter", true))
	})
}

// A server without memory refuses to take a lock or to enqueue, and nothing has changed. Locks that
// are held can be refreshed, released, and handed over to waiters.
func TestRequest_withoutMemory(t *testing.T) {
	t.Parallel()
	l := onReal(t, redistest.Start(t).Client())
	for _, kind := range []string{"0 ", "1 ", "2 "} {
		require.NoError(t, l.rdb.ConfigSet(t.Context(), "maxmemory", "0").Err())
		require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
		before := holders{kind + "me": h}
		l.setHolders(before)
		l.enqueue("1 writer", "0 reader", "3 member")
		require.NoError(t, l.rdb.ConfigSet(t.Context(), "maxmemory", "1").Err())

		for _, key := range []string{"key", "another"} {
			r := request(kind + "you")
			r.Keys = []string{key}
			fenced := *r
			fenced.Fence = "counter"
			for _, call := range []server.Call{
				r.TakeCall(), r.newEntry(0, ""), fenced.TakeCall(), fenced.newEntry(0, ""),
			} {
				call.BySet = false
				result := l.server.Run(t.Context(), call)
				if r.Limit == Exclusive && key == "key" && len(call.Keys) <= 2 {
					assert.Equal(t, server.Result{}, result, "nothing has to be written if there is no room")
				} else {
					assert.ErrorContains(t, result.Err, "OOM")
				}

				l.requireHolders(before)
				l.requireWaiting("writer", "reader", "member")
				assert.Zero(t, l.rdb.Exists(t.Context(), append(keysOf("another"), "counter")...).Val())
			}
		}

		r := request(kind + "me")
		l.requireAnswer(yes, r.RenewCall(2*h))
		l.requireHolders(holders{kind + "me": 2 * h})
		l.requireAnswer(yes, r.ShortenCall(h))
		l.requireHolders(holders{kind + "me": h})
		l.requireAnswer(yes, r.heartbeat(""))
		require.NoError(t, l.server.Run(t.Context(), InspectCall("key", false)).Err)
		l.requireAnswer(yes, r.ReleaseCall(time.Time{}))
		l.requireHolders(holders{"1 writer": m})
		l.requireAnswer(yes, ReleaseByTokenCall("key", "writer"))
		l.requireHolders(holders{"0 reader": m})
		l.requireAnswer(yes, ReleaseByTokenCall("key", "reader"))
		l.requireHolders(holders{"3 member": m})
		l.requireAnswer(yes, request("3 member").ReleaseCall(time.Now().Add(h)))
		l.requireHolders(holders{"3 member" + Released: h})
	}
}

// A call carries what the library needs to know if Redis does not answer it.
func TestRequest_unanswered(t *testing.T) {
	for _, who := range []string{"0 me", "1 me", "2 me"} {
		r := request(who)
		assert.Equal(t, r.TTL, r.ReleaseCall(time.Time{}).TTL, "an orphan would be abandoned while it blocks the lock")
		assert.True(t, r.ShortenCall(soon).Shortens, "a quorum would rely on a TTL that the call may still shorten")
		assert.False(t, r.RenewCall(soon).Shortens)
	}
}
