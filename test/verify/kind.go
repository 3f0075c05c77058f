package verify

import (
	"fmt"
	"slices"

	"github.com/bsm/redislock"
)

// A kind of lock determines which other holders a holder may have beside it, as the options of the
// same names do.
type kind struct {
	Shared bool `json:",omitempty"`
	Limit  int  `json:",omitempty"` // 0 and 1 mean that the lock is exclusive, unless it is shared
}

func kindOf(opt *redislock.Options) kind { return kind{opt.Shared, opt.Limit} }

// kindsOf returns the kinds of holders of any type.
func kindsOf[T any](holders []T, of func(T) kind) []kind {
	kinds := make([]kind, len(holders))
	for i, holder := range holders {
		kinds[i] = of(holder)
	}
	return kinds
}

func (k kind) exclusive() bool { return !k.Shared && k.Limit <= 1 }

func (k kind) String() string {
	switch {
	case k.Shared:
		return "shared"
	case k.exclusive():
		return "exclusive"
	default:
		return fmt.Sprintf("limit %d", k.Limit)
	}
}

// admits reports whether a caller of this kind may join the holders.
func (k kind) admits(holders []kind) bool {
	for _, other := range holders {
		if k.exclusive() || other.exclusive() || k.Shared != other.Shared {
			return false
		}
	}
	return k.Shared || len(holders) < max(k.Limit, 1)
}

// compatible reports whether the holders can have joined one after the other in some order. The
// best order is by their limits, because a holder with a larger limit may join more of the others.
func compatible(holders []kind) bool {
	holders = slices.SortedFunc(slices.Values(holders), func(a, b kind) int { return a.Limit - b.Limit })
	for i, k := range holders {
		if !k.admits(holders[:i]) {
			return false
		}
	}
	return true
}
