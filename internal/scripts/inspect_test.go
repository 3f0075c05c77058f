package scripts

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The script lists the holders in the order in which their TTLs end, and the waiters in the order
// of the queue. It leaves out those that have expired.
func TestInspect(t *testing.T) {
	type list = []any
	onBoth(t, func(t *testing.T, l *lockTest) {
		type row struct {
			before           holders
			queue            []string
			holders, waiters list
		}

		each(l, map[string]row{
			"nobody":    {nil, nil, list{}, list{}},
			"exclusive": {holders{"1 me": h}, nil, list{list{"me", h, int64(1)}}, list{}},
			"shared": {
				holders{"0 me": h, "0 you": m, "0 we": -m}, nil,
				list{list{"you", m, int64(0)}, list{"me", h, int64(0)}}, list{},
			},
			"limited": {
				holders{"2 me": h, "9 you": m}, nil, list{list{"you", m, int64(9)}, list{"me", h, int64(2)}}, list{},
			},
			"all are gone": {holders{"2 me": -m}, nil, list{}, list{}},
			"a queue without a holder": {
				nil, []string{"1 we", "0 dead!", "2 you"}, list{}, list{list{"we", int64(1)}, list{"you", int64(3)}},
			},
			"a queue behind a holder": {
				holders{"1 me": h}, []string{"1 we"}, list{list{"me", h, int64(1)}}, list{list{"we", int64(1)}},
			},
			"a queue behind many": {
				holders{"0 me": h}, []string{"1 we", "0 you"}, list{list{"me", h, int64(0)}},
				list{list{"we", int64(1)}, list{"you", int64(2)}},
			},
			"metadata of several words": {
				holders{"2 me 3 and more": h}, []string{"1 we 4 too"}, list{list{"me 3 and more", h, int64(2)}},
				list{list{"we 4 too", int64(1)}},
			},
		}, func(l *lockTest, row row) {
			l.setHolders(row.before)
			l.enqueue(row.queue...)
			r := l.server.Run(l.Context(), InspectCall("key", false))
			require.NoError(l, r.Err)
			for _, holder := range r.List[0].(list) {
				holder := holder.(list)
				holder[1] = l.about(time.Duration(holder[1].(int64)) * time.Millisecond)
			}

			for _, holder := range row.holders {
				holder := holder.(list)
				holder[1] = l.about(holder[1].(time.Duration))
			}
			assert.Equal(l, list{row.holders, row.waiters}, r.List)
		})

		// One who is in the queue without an entry does not wait; nor does one who has an entry

		// alone.
		require.NoError(t, l.rdb.FlushAll(t.Context()).Err())
		l.setWaiter(1, "gone", "")
		l.setWaiter(2, "out", fmt.Sprint("1 60000 ", l.now()+h.Microseconds(), " 7 "))
		require.NoError(t, l.rdb.ZRem(t.Context(), keysOf("key")[2], "out").Err())
		assert.Equal(t, list{list{}, list{}}, l.server.Run(t.Context(), InspectCall("key", false)).List)
	})
}

// No other key is in the slot of a key with "{}", so a Cluster would refuse a call that names one.
func TestInspect_exclusiveNamesOneKey(t *testing.T) {
	assert.Equal(t, []string{"a{}b"}, InspectCall("a{}b", true).Keys)
}
