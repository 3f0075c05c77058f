//go:build unix

package main

import (
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each way of listing shows a process with its parent, group and variables, until it is a zombie.
func TestListProcesses(t *testing.T) {
	t.Parallel()
	for name, list := range map[string]func() []proc{"of this system": listProcesses, "by ps": listByPS} {
		t.Run(name, func(t *testing.T) {
			if _, err := os.Stat("/bin/ps"); err != nil && name == "by ps" {
				t.Skip("no ps")
			}
			sleep := exec.Command("sleep", "1000")
			sleep.Env = []string{"A=b c", tokenEnv + "=T"}
			sleep.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
			require.NoError(t, sleep.Start())
			defer sleep.Wait()
			defer sleep.Process.Kill()
			isSleep := func(p proc) bool { return p.pid == sleep.Process.Pid }

			require.Eventually(t, func() bool {
				return slices.ContainsFunc(list(), func(p proc) bool {
					return isSleep(p) && p.parent == os.Getpid() && p.group == p.pid && p.start != "" &&
						slices.Equal(p.variable(tokenEnv), []string{"T"})
				})
			}, patience, time.Millisecond)

			require.NoError(t, sleep.Process.Kill())
			require.Eventually(t, func() bool {
				all := list()
				return len(all) > 0 && !slices.ContainsFunc(all, isSleep)
			}, patience, time.Millisecond)
		})
	}
}

func TestParseStat(t *testing.T) {
	t.Parallel()
	p, _ := parseStat("30 (a) Z (b) S 20 21 22 34816 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4711 0\n")
	assert.Equal(t, proc{pid: 30, parent: 20, group: 21, terminal: "34816", start: "4711", name: "a) Z (b"}, p)

	for stat, want := range map[string]bool{
		"30 (a) T 20 21 22 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4711 0": true,
		"30 (a) Z 20 21 22 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4711 0": false,
		"30 (a) Z 20 21 22 0 -1 0 0 0 0 0 0 0 0 0 20 0 2 0 4711 0": true, // another thread runs
		"30 (a) S 20": false,
		"":            false,
	} {
		_, runs := parseStat(stat)
		assert.Equal(t, want, runs, stat)
	}
}

func TestParsePS(t *testing.T) {
	t.Parallel()
	p, _ := parsePS("   30    20    21 Ss+ ttys001 Mon May  6 12:00:00 2024 make all A=b\n")
	assert.Equal(t, proc{
		pid: 30, parent: 20, group: 21, terminal: "ttys001",
		start: "Mon May 6 12:00:00 2024", name: "make", env: "make all A=b",
	}, p)
	p, _ = parsePS("30 20 21 I ?? Mon May  6 12:00:00 2024 PASSWORD=very secret make\n")
	assert.Empty(t, p.name)

	for line, want := range map[string]bool{
		"30 20 21 T ?? Mon May  6 12:00:00 2024 make":              true,
		"30 20 21 Z+ ?? Mon May  6 12:00:00 2024 <defunct>":        false,
		"the second line of an argument that has many words in it": false,
		"": false,
	} {
		_, runs := parsePS(line)
		assert.Equal(t, want, runs, line)
	}
}
