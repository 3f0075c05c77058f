//go:build unix

package main

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// If ps fails, the processes of a recent list count as long as they exist.
func TestLastListStandsInForAFailedOne(t *testing.T) {
	t.Parallel()
	command := exec.Command("true")
	require.NoError(t, command.Run())
	ended := proc{pid: command.Process.Pid}
	running := proc{pid: os.Getpid()}

	var c child
	now := time.Now()
	assert.Equal(t, []proc{ended, running}, c.orLastList([]proc{ended, running}, now))
	assert.Equal(t, []proc{running}, c.orLastList(nil, now.Add(psPatience+pollInterval)))
	assert.Empty(t, c.orLastList(nil, now.Add(time.Minute)), "the pids may have been reused")
}

// The command has got SIGUSR1 and SIGHUP, and ends some time later.
func TestFatalSignal(t *testing.T) {
	t.Parallel()
	exit := func(code int) syscall.WaitStatus { return syscall.WaitStatus(code << 8) }
	sent := time.Now()
	for name, test := range map[string]struct {
		status syscall.WaitStatus
		after  time.Duration
		want   syscall.Signal
	}{
		"killed by one of them":     {status: syscall.WaitStatus(syscall.SIGUSR1), want: syscall.SIGUSR1},
		"with the code of one":      {status: exit(exitSignal + 1), after: time.Hour, want: syscall.SIGHUP},
		"fails soon":                {status: exit(1), after: time.Second, want: syscall.SIGHUP},
		"exits with 0 soon":         {status: exit(0), after: time.Second, want: syscall.SIGHUP},
		"fails long after a reload": {status: exit(1), after: hangUpPatience},
	} {
		c := child{
			status: test.status,
			passed: map[syscall.Signal]time.Time{syscall.SIGUSR1: sent, syscall.SIGHUP: sent},
		}
		assert.Equal(t, test.want, c.fatalSignal(sent.Add(test.after)), name)
	}

	unsignaled := child{status: exit(1)}
	assert.Zero(t, unsignaled.fatalSignal(sent))
}
