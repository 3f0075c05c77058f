//go:build unix

package main

import (
	"os"
	"os/exec"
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
