//go:build unix

package redistest

import (
	"context"
	"fmt"
	"iter"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

// Replicated is a master with two replicas, watched by Sentinels.
type Replicated struct {
	Master    *Server
	Replicas  []*Server
	Sentinels []*Server

	t testing.TB
}

// MasterName is what Sentinels call the master.
const MasterName = "primary"

// StartReplicas starts a master and two replicas that follow it, without Sentinels. That TakesLong.
func StartReplicas(t testing.TB) *Replicated {
	t.Helper()
	TakesLong(t)
	start := func(args ...string) *Server {
		if !Before(7, 0) { // from then on, a replica ends itself by default if its disk is full
			args = append(args, "--replica-ignore-disk-write-errors", "yes")
		}
		return Start(t, append(args, "--repl-diskless-sync-delay", "0")...)
	}

	r := &Replicated{t: t, Master: start()}
	for range 2 {
		r.Replicas = append(r.Replicas, start("--replicaof", "127.0.0.1", r.Master.port()))
	}

	for _, replica := range r.Replicas {
		replica.awaitInfo("master_link_status:up")
	}

	r.Master.awaitReplicas(2)
	return r
}

// downAfter is for how long a master may be away before Sentinels fail over. They send PING once a
// second, or as often as this if it is shorter, and would then take a busy master for dead.
const downAfter = 1500 * time.Millisecond

// StartSentinel starts a master, two replicas and that many Sentinels.
func StartSentinel(t testing.TB, sentinels int) *Replicated {
	t.Helper()
	r := StartReplicas(t)
	for range sentinels {
		r.Sentinels = append(r.Sentinels, StartSentinelOf(t, r.Master.Addr, sentinels/2+1))
	}

	for client := range r.sentinels() {
		require.Eventually(t, func() bool {
			others, err1 := client.Sentinels(context.Background(), MasterName).Result()
			replicas, err2 := client.Replicas(context.Background(), MasterName).Result()
			return err1 == nil && err2 == nil && len(others) == sentinels-1 && len(replicas) == 2
		}, startTimeout, 10*time.Millisecond, "the Sentinels know of all")
	}
	return r
}

// StartSentinelOf starts one Sentinel of a master at an address, with more lines in its
// configuration.
func StartSentinelOf(t testing.TB, master string, quorum int, lines ...string) *Server {
	t.Helper()
	sentinel := newServer(t)
	config := filepath.Join(t.TempDir(), "sentinel.conf")
	host, port, err := net.SplitHostPort(master)
	require.NoError(t, err)
	text := fmt.Sprintf(`
bind 127.0.0.1
port %[1]s
dir %[2]s
%[7]s
sentinel monitor %[3]s %[4]s %[5]s %[6]d
sentinel down-after-milliseconds %[3]s %[8]d
sentinel failover-timeout %[3]s 2000
`, sentinel.port(), t.TempDir(), MasterName, host, port, quorum, strings.Join(lines, "\n"), downAfter.Milliseconds())
	require.NoError(t, os.WriteFile(config, []byte(text), 0o600))

	sentinel.args = []string{config, "--sentinel"}
	sentinel.Restart()
	return sentinel
}

// Client returns a client that follows the master, and is closed with the test.
func (r *Replicated) Client(changes ...func(*redis.FailoverOptions)) *redis.Client {
	r.t.Helper()
	options := &redis.FailoverOptions{MasterName: MasterName}
	for _, sentinel := range r.Sentinels {
		options.SentinelAddrs = append(options.SentinelAddrs, sentinel.Addr)
	}

	for _, change := range changes {
		change(options)
	}

	var opened connections
	options.Dialer = opened.through(options.Dialer)
	client := redis.NewFailoverClient(options)
	opened.closeWith(r.t, client)
	return client
}

// FailOver kills the master, waits until the Sentinels have replaced it by a replica, and starts it
// again as one.
func (r *Replicated) FailOver() {
	r.t.Helper()
	r.failOver(r.Master.Kill, r.Master.Restart)
}

// FailOverStopped stops the master until it has been replaced. When it goes on it takes itself for
// the master for a moment.
func (r *Replicated) FailOverStopped() {
	r.t.Helper()
	r.failOver(r.Master.Pause, r.Master.Resume)
}

// KeepMaster does something during which the Sentinels do not fail over. They take a master for
// dead that refuses PING, as Redis does while its disk is full.
func (r *Replicated) KeepMaster(during func()) {
	r.t.Helper()
	r.setDownAfter(time.Hour)
	during()
	mended := time.Now()
	for client := range r.sentinels() {
		require.Eventually(r.t, func() bool {
			answered, err := strconv.Atoi(client.Master(context.Background(), MasterName).Val()["last-ok-ping-reply"])
			return err == nil && time.Duration(answered)*time.Millisecond < time.Since(mended)
		}, startTimeout, 10*time.Millisecond, "the master answers PING")
	}
	r.setDownAfter(downAfter)
}

func (r *Replicated) setDownAfter(d time.Duration) {
	r.t.Helper()
	for client := range r.sentinels() {
		err := client.Set(context.Background(), MasterName, "down-after-milliseconds",
			strconv.FormatInt(d.Milliseconds(), 10)).Err()
		require.NoError(r.t, err)
	}
}

// sentinels are clients of the Sentinels, each open until the next.
func (r *Replicated) sentinels() iter.Seq[*redis.SentinelClient] {
	return func(yield func(*redis.SentinelClient) bool) {
		for _, sentinel := range r.Sentinels {
			client := redis.NewSentinelClient(&redis.Options{Addr: sentinel.Addr})
			more := yield(client)
			_ = client.Close()
			if !more {
				return
			}
		}
	}
}

func (r *Replicated) failOver(fail, comeBack func()) {
	r.t.Helper()
	old := r.Master
	fail()
	require.Eventually(r.t, func() bool { return r.promote() && r.Master != old }, startTimeout, 10*time.Millisecond,
		"the Sentinels have a new master")
	r.Master.awaitInfo("role:master")
	comeBack()

	// The Sentinels would see to it too, but in their own time.
	require.Eventually(r.t, func() bool { return r.promote() && r.follow() && r.settled() },
		startTimeout, 50*time.Millisecond, "the replicas follow the new master")
}

// promote notes which server is the master. It is false if the Sentinels do not agree.
func (r *Replicated) promote() bool {
	master := ""
	for client := range r.sentinels() {
		addr, err := client.GetMasterAddrByName(context.Background(), MasterName).Result()
		if err != nil || master != "" && master != net.JoinHostPort(addr[0], addr[1]) {
			return false
		}
		master = net.JoinHostPort(addr[0], addr[1])
	}

	for i, replica := range r.Replicas {
		if replica.Addr == master {
			r.Master, r.Replicas[i] = replica, r.Master
		}
	}
	return true
}

// settled reports whether the Sentinels are done with the failover: they do not begin the next
// before.
func (r *Replicated) settled() bool {
	for client := range r.sentinels() {
		state, err := client.Master(context.Background(), MasterName).Result()
		if err != nil || state["flags"] != "master" || state["port"] != r.Master.port() {
			return false
		}
	}
	return true
}

// follow has the replicas follow the master, and reports whether they do.
func (r *Replicated) follow() bool {
	follow := true
	for _, replica := range r.Replicas {
		client := redis.NewClient(&redis.Options{Addr: replica.Addr})
		info := client.Info(context.Background(), "replication").Val()
		if !strings.Contains(info, "master_port:"+r.Master.port()+"\r") {
			_ = client.ReplicaOf(context.Background(), "127.0.0.1", r.Master.port()).Err()
		}

		_ = client.Close()
		follow = follow && strings.Contains(info, "master_link_status:up")
	}
	return follow
}
