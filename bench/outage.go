package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
)

// An outage is something that happens to servers, or to the connections with them, for some
// seconds.
type outage struct {
	name string

	// start starts the servers, and sets how to connect to them. It returns the functions that
	// begin and end the outage.
	start func(t testing.TB, s *setup) (begin, end func())
}

const killedWithData = "Redis is killed, and has its data again"

// allOutages has all outages, in the order of the table.
var allOutages = []outage{
	{"the disk is full: Redis refuses writes", diskFull},
	{"Redis is out of memory", configured("maxmemory", "1", "0")},
	{"a new password, of which clients learn later", passwordChanged},
	{"Redis hangs", hangs},
	{killedWithData, killed("--appendonly", "yes", "--appendfsync", "always")},
	{"Redis is killed, and has lost its data", killed()},
	{"connections are cut, five times a second", cut},
	{"every reply takes a second", repliesDelayed},
	{"a replica takes over (Sentinel)", failsOver},
	{"a slot moves (Cluster)", slotMoves},
}

// one starts a single server. It also returns a function that runs a command there.
func one(t testing.TB, s *setup, args ...string) (server *redistest.Server, do func(args ...any)) {
	server = redistest.Start(t, args...)
	s.Addrs = []string{server.Addr}
	client := server.Client(func(o *redis.Options) {
		if s.Passwords {
			o.Password = firstPassword
		}
	})
	return server, func(args ...any) { require.NoError(t, client.Do(context.Background(), args...).Err()) }
}

// configured changes an option of Redis during the outage.
func configured(name, begin, end string) func(t testing.TB, s *setup) (_, _ func()) {
	return func(t testing.TB, s *setup) (_, _ func()) {
		_, do := one(t, s)
		return func() { do("config", "set", name, begin) }, func() { do("config", "set", name, end) }
	}
}

// diskFull makes the server fail to save its data, because a directory has the name of the file.
func diskFull(t testing.TB, s *setup) (begin, end func()) {
	dir := t.TempDir()
	_, do := one(t, s, "--dir", dir)
	file := filepath.Join(dir, "dump.rdb")
	begin = func() {
		require.NoError(t, os.Mkdir(file, 0o700))
		do("config", "set", "save", "3600 1") // a server that never saves would still accept writes
		do("bgsave")
	}
	return begin, func() {
		require.NoError(t, os.Remove(file))
		do("config", "set", "save", "")
	}
}

// passwordChanged changes the password of Redis. Clients use the new one only after the outage.
func passwordChanged(t testing.TB, s *setup) (begin, end func()) {
	s.Passwords = true
	_, do := one(t, s, "--requirepass", firstPassword)
	return func() {
		do("config", "set", "requirepass", secondPassword)
		disconnect(do) // open connections would stay logged in
	}, func() {}
}

func hangs(t testing.TB, s *setup) (begin, end func()) {
	server, _ := one(t, s)
	return server.Pause, server.Resume
}

func repliesDelayed(t testing.TB, s *setup) (begin, end func()) {
	server, _ := one(t, s)
	proxy := redistest.StartProxy(t, server.Addr)
	s.Addrs[0] = proxy.Addr
	return func() { proxy.DelayReplies(time.Second) }, func() { proxy.DelayReplies(0) }
}

func failsOver(t testing.TB, s *setup) (begin, end func()) {
	servers := redistest.StartSentinel(t, 1)
	s.Addrs = []string{servers.Sentinels[0].Addr}
	s.Master = redistest.MasterName
	return servers.Master.Kill, servers.Master.Restart
}

// disconnect closes all connections of clients.
func disconnect(do func(args ...any)) {
	do("client", "kill", "type", "normal", "skipme", "yes")
	do("client", "kill", "type", "pubsub")
}

func killed(args ...string) func(t testing.TB, s *setup) (begin, end func()) {
	return func(t testing.TB, s *setup) (begin, end func()) {
		server, _ := one(t, s, args...)
		return server.Kill, server.Restart
	}
}

// cut closes all connections five times a second.
func cut(t testing.TB, s *setup) (begin, end func()) {
	_, do := one(t, s)
	stop := make(chan struct{})
	stopped := make(chan struct{})
	begin = func() {
		go func() {
			defer close(stopped)
			for {
				disconnect(do)
				select {
				case <-stop:
					return
				case <-time.After(200 * time.Millisecond):
				}
			}
		}()
	}
	return begin, func() {
		close(stop)
		<-stopped
	}
}

// slotMoves moves the slot of all locks to another master.
func slotMoves(t testing.TB, s *setup) (begin, end func()) {
	cluster := redistest.StartCluster(t, false)
	for _, master := range cluster.Masters {
		s.Addrs = append(s.Addrs, master.Addr)
	}
	from := cluster.Owner(key(0))
	to := cluster.Masters[(slices.Index(cluster.Masters, from)+1)%len(cluster.Masters)]
	return func() { cluster.BeginMigration(key(0), from, to) }, func() { cluster.EndMigration(key(0), from, to) }
}

// measureOutages measures all peers during some outages. The peers have each outage at the same
// time, but each has its own servers and its own process.
func measureOutages(t *testing.T, found findings, outages []outage, job job) {
	for _, outage := range outages {
		t.Run(outage.name, func(t *testing.T) {
			var mu sync.Mutex
			var all sync.WaitGroup
			for _, p := range peers {
				all.Go(func() {
					result := outage.measure(t, p.name, job)
					mu.Lock()
					defer mu.Unlock()
					found.add(p.name, outage.name, result)
				})
			}
			all.Wait()
		})
	}
	require.False(t, t.Failed())
}

// measure measures a participant before, during and after the outage.
func (o outage) measure(t testing.TB, name string, job job) (found result) {
	begin, end := o.start(t, &job.Setup)
	job.Title = o.name
	job.Begin = time.Now().Add(time.Second + job.WarmUp) // the process has a second to start
	job.Setup.Renewed = job.Begin.Add(job.Time)

	var measured sync.WaitGroup
	measured.Go(func() { found = measure(t, name, job) })
	time.Sleep(time.Until(job.Begin))
	begin()
	time.Sleep(time.Until(job.Setup.Renewed))
	end()
	measured.Wait()
	return found
}

// outageTable returns the table of the outages.
func outageTable(found findings) string {
	var rows []string
	for _, outage := range allOutages {
		rows = append(rows, outage.name)
	}
	heads := names(peers)
	return table(rows, heads, func(row, column int) string { return outageCell(found, heads[column], rows[row]) })
}

// outageCell describes how a participant got through an outage. It returns "" if that was not
// measured.
func outageCell(found findings, name, outage string) string {
	if len(found.values(name, outage, "stuck")) == 0 {
		return ""
	}

	text := "for good" // an infinite time is missing in the findings
	if unused := found.values(name, outage, "unused s"); len(unused) > 0 {
		text = fmt.Sprintf("%.1f s", slices.Max(unused))
	}
	for _, wrong := range []string{"sent away", "stuck", "times two holders"} {
		if n := slices.Max(found.values(name, outage, wrong)); n > 0 {
			text += fmt.Sprintf(", %.0f %s", n, wrong)
		}
	}
	return text
}
