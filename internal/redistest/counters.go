package redistest

import "reflect"

// Counters returns the counters in a struct, such as redislock.Stats, by the names of their fields:
// "Lost", "Obtain.Success". A test that goes through all of them notices a new field.
func Counters(stats any) map[string]int64 {
	counters := make(map[string]int64)
	value := reflect.ValueOf(stats)
	for _, field := range reflect.VisibleFields(value.Type()) {
		inner := value.FieldByIndex(field.Index)
		if inner.CanInt() {
			counters[field.Name] = inner.Int()
			continue
		}
		for name, count := range Counters(inner.Interface()) {
			counters[field.Name+"."+name] = count
		}
	}
	return counters
}
