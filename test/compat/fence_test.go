// Tests of fencing tokens.

package compat

import (
	"context"
	"reflect"
	"testing"

	upstream "example.com/upstream"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock"
	"github.com/bsm/redislock/internal/redistest"
)

// keyRecorder is a client that records the last key of each script.
type keyRecorder struct {
	redis.Scripter
	last string
}

func (r *keyRecorder) EvalSha(ctx context.Context, sha string, keys []string, args ...any) *redis.Cmd {
	r.last = keys[len(keys)-1]
	return r.Scripter.EvalSha(ctx, sha, keys, args...)
}

// Upstream has fencing in the version after v0.10.0: Options.FenceKey names a counter, which is the
// last key of the script, and Lock.FenceToken returns an int64. That is 0 without a FenceKey, and 1
// for the first holder. A holder that obtains its lock again by its Token keeps its number, and the
// counter does not grow. Once go.mod asks for that version, this test compares both.
func TestFenceToken(t *testing.T) {
	type fenced interface {
		FenceToken() int64
		Release(ctx context.Context) error
	}
	for name, obtain := range map[string]func(rdb redis.Scripter, token, fenceKey string) (lock any, _ error){
		"this one": func(rdb redis.Scripter, token, fenceKey string) (any, error) {
			return redislock.Obtain(t.Context(), rdb, key, ttl, &redislock.Options{Token: token, FenceKey: fenceKey})
		},
		"upstream": func(rdb redis.Scripter, token, fenceKey string) (any, error) {
			opt := &upstream.Options{Token: token}
			reflect.ValueOf(opt).Elem().FieldByName("FenceKey").SetString(fenceKey)
			return upstream.Obtain(t.Context(), rdb, key, ttl, opt)
		},
	} {
		t.Run(name, func(t *testing.T) {
			if _, ok := reflect.TypeFor[upstream.Options]().FieldByName("FenceKey"); !ok && name == "upstream" {
				t.Skip("this version has no FenceKey")
			}
			rdb := &keyRecorder{Scripter: redistest.Start(t).Client()}
			for _, step := range []struct {
				token, fenceKey string
				number          int64
				release         bool
			}{
				{"me", "", 0, true},
				{"me", "fence", 1, false},
				{"me", "fence", 1, true},
				{"you", "fence", 2, true},
				{"me", "fence", 3, true},
			} {
				lock, err := obtain(rdb, step.token, step.fenceKey)
				require.NoError(t, err)
				assert.Equal(t, step.number, lock.(fenced).FenceToken(), "%+v", step)

				if step.fenceKey != "" {
					assert.Equal(t, step.fenceKey, rdb.last)
				}
				if step.release {
					require.NoError(t, lock.(fenced).Release(t.Context()))
				}
			}
		})
	}
}
