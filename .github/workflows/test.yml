name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        go: ['1.25', '1.26']
        server:
          - { image: 'redis:6.0', program: redis-server }
          - { image: 'redis:6.2', program: redis-server }
          - { image: 'redis:7.0', program: redis-server }
          - { image: 'redis:7.4', program: redis-server }
          - { image: 'redis:8.2', program: redis-server }
          - { image: 'redis:8.4', program: redis-server }
          - { image: 'valkey/valkey:7.2', program: valkey-server }
          - { image: 'valkey/valkey:9.0', program: valkey-server }
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: ${{ matrix.go }}
      # The tests kill and pause their servers: they need the program, not a service.
      - name: Take the server out of its image
        run: |
          container=$(docker create ${{ matrix.server.image }})
          sudo docker cp "$container:/usr/local/bin/${{ matrix.server.program }}" /usr/local/bin/
          docker rm "$container"
          ${{ matrix.server.program }} --version
      - run: go test -race ./...
        env:
          REDISLOCK_ALL_TESTS: '1'
          REDISLOCK_REQUIRE_REDIS: '1'
          REDISLOCK_SERVER: ${{ matrix.server.program }}

  check:
    runs-on: ubuntu-24.04
    container: golang:1.27-bookworm # .ci/run takes servers from Debian's packages
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests build an earlier version
      - run: git config --system --add safe.directory '*' # the clone belongs to the runner's user
      - run: .ci/run
