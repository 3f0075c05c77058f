module github.com/bsm/redislock/test/compat

go 1.26.0

require (
	example.com/upstream v0.10.0
	github.com/alicebob/miniredis/v2 v2.40.0
	github.com/bsm/redislock v0.0.0-00010101000000-000000000000
	github.com/go-redis/redismock/v9 v9.2.0
	github.com/redis/go-redis/v9 v9.19.0
	github.com/stretchr/testify v1.12.1
)

require (
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/yuin/gopher-lua v1.1.1 // indirect
	go.uber.org/atomic v1.12.0 // indirect
	go.yaml.in/yaml/v3 v3.0.5 // indirect
	golang.org/x/sys v0.50.0 // indirect
)

replace (
	// The library that this one replaces has the same path.
	example.com/upstream => github.com/bsm/redislock v0.10.0
	github.com/bsm/redislock => ../../
)
