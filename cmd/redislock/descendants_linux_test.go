// What happens to the processes that the command has started.

package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
)

// A tool is a script that prints "ready", and then "asked" for each signal that should end it. It
// ends when the test lets it, and at the latest with the test.
type tool struct {
	t    *testing.T
	path string
	gate *os.File // a named pipe that the script reads
}

func newTool(t *testing.T) *tool {
	t.Helper()
	path := filepath.Join(t.TempDir(), "tool")
	require.NoError(t, syscall.Mkfifo(path+".gate", 0o600))
	gate, err := os.OpenFile(path+".gate", os.O_RDWR, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = gate.Close() })

	// A signal interrupts read. The end of the pipe does, too, but sets no variable.
	require.NoError(t, os.WriteFile(path, []byte(`
		trap 'echo asked; again=1' TERM INT HUP USR2
		exec <"$0.gate"
		echo $$ >"$0.pid"
		echo ready
		while :; do
			read line
			[ "$line" = answer ] && echo answered && continue
			[ -z "$again" ] && exit
			again=
		done`), 0o600))
	return &tool{t: t, path: path, gate: gate}
}

// in returns a script in which the tool takes the place of the word TOOL.
func (l *tool) in(script string) string {
	return strings.ReplaceAll(script, "TOOL", "sh '"+l.path+"'")
}

func (l *tool) pid() int {
	l.t.Helper()
	text, err := os.ReadFile(l.path + ".pid")
	require.NoError(l.t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	require.NoError(l.t, err)
	return pid
}

// awaitReady waits until the tool reads its pipe, so that it handles a signal at once.
func (l *tool) awaitReady(p *process) {
	l.t.Helper()
	require.Equal(l.t, "ready", p.line())
	awaitState(l.t, "S", l.pid())
}

// requireAnswer requires that the tool still runs, and has printed no other line.
func (l *tool) requireAnswer(p *process) {
	l.t.Helper()
	_, err := fmt.Fprintln(l.gate, "answer")
	require.NoError(l.t, err)
	require.Equal(l.t, "answered", p.line())
}

func (l *tool) runs() bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", l.pid()))
	return err == nil && !strings.Contains(string(stat), ") Z ")
}

// placesOfATool are scripts that end at once by a signal, and leave their tool behind.
var placesOfATool = map[string]string{
	"the same group":         `TOOL & wait`,
	"another session":        `setsid TOOL & wait`,
	"an orphan":              `(setsid env -i TOOL &); read line`,
	"an orphan in the group": `(TOOL &); read line`,
}

// starters start the program. At a terminal, a shell outlives it, because the end of the first
// process would hang up on all others.
var starters = map[string]func(t *testing.T, redisURL string, args ...string) *process{
	"no terminal": start,
	"a terminal": func(t *testing.T, redisURL string, args ...string) *process {
		shell := []string{"sh", "-c", `"$@" 2>/dev/null; echo "exit $?"; read line`, "sh"}
		return startAtTerminalVia(t, redisURL, shell, args...).process
	},
}

// requireExit requires that a program that one of the starters has started exits with a code.
func requireExit(t *testing.T, p *process, code int) {
	t.Helper()
	if p.stdin == nil {
		require.Equal(t, fmt.Sprint("exit ", code), p.line())
	} else {
		require.Equal(t, code, p.code(), p.errors())
	}
}

// If the lock is lost, a tool gets SIGTERM and then SIGKILL, wherever it is.
func TestLostLockEndsATool(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	for where, start := range starters {
		for place, script := range placesOfATool {
			t.Run(where+" "+place, func(t *testing.T) {
				t.Parallel()
				server := redistest.Start(t)
				tool := newTool(t)
				p := start(t, urlOf(server), "run", "-ttl", "3s", key, "--", "sh", "-c", tool.in(script))
				tool.awaitReady(p)

				require.NoError(t, server.Client().Del(t.Context(), key).Err())
				require.Equal(t, "asked", p.line())
				requireExit(t, p, exitNotHeld)
				assert.False(t, tool.runs())
			})
		}
	}
}

func TestAtMostEndsATool(t *testing.T) {
	t.Parallel()
	tool := newTool(t)
	p := starters["a terminal"](t, urlOf(redistest.Start(t)),
		"run", "-at-most", "2s", key, "--", "sh", "-c", tool.in(`setsid TOOL & wait`))
	tool.awaitReady(p)

	require.Equal(t, "asked", p.line())
	requireExit(t, p, exitNotHeld)
	assert.False(t, tool.runs())
}

// Among thousands of processes, a list takes long. The command and its group are killed in time all
// the same.
func TestSlowListsDoNotDelaySIGKILL(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	server := redistest.Start(t)
	tool := newTool(t)
	p := startVia(t, urlOf(server), []string{"env", roleEnv + "=program among many"},
		"run", "-at-most", "30s", "-ttl", "30s", key, "--", "sh", "-c", tool.in(`trap : TERM; TOOL & wait; wait`))
	tool.awaitReady(p)

	require.Equal(t, "asked", p.line())
	require.Eventually(t, func() bool { return !tool.runs() }, patience, time.Millisecond)
	assert.Greater(t, server.Client().PTTL(t.Context(), key).Val(), time.Second/2, "3 s should be left")
	assert.Equal(t, exitNotHeld, p.code())
}

// After SIGTERM, a tool gets the signal once, and the lock is kept until the tool has ended.
func TestSignalKeepsTheLockForATool(t *testing.T) {
	t.Parallel()
	for where, start := range starters {
		for place, script := range placesOfATool {
			t.Run(where+" "+place, func(t *testing.T) {
				t.Parallel()
				server := redistest.Start(t)
				tool := newTool(t)
				p := start(t, urlOf(server), "run", key, "--", "sh", "-c", "echo $$ $PPID; "+tool.in(script))
				var command, program int
				_, err := fmt.Sscan(p.line(), &command, &program)
				require.NoError(t, err)
				tool.awaitReady(p)

				require.NoError(t, syscall.Kill(program, syscall.SIGTERM))
				require.Equal(t, "asked", p.line())
				reaped := func() bool { return syscall.Kill(command, 0) != nil }
				require.Eventually(t, reaped, patience, time.Millisecond)
				tool.requireAnswer(p)
				assert.EqualValues(t, 1, server.Client().Exists(t.Context(), key).Val())

				require.NoError(t, tool.gate.Close())
				requireExit(t, p, 143)
				assert.Zero(t, server.Client().Exists(t.Context(), key).Val())
			})
		}
	}
}

// While it waits for a tool, the program says so once. If the lock is lost then, it kills the tool.
func TestLockIsGuardedWhileAToolStops(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	server := redistest.Start(t)
	tool := newTool(t)
	p := start(t, urlOf(server), "run", "-ttl", "3s", key, "--", "sh", "-c", tool.in(`TOOL & wait`))
	tool.awaitReady(p)

	p.kill(syscall.SIGTERM)
	p.awaitError(fmt.Sprintf("waiting for sh (pid %d)", tool.pid()))
	require.NoError(t, server.Client().Del(t.Context(), key).Err())
	assert.Equal(t, exitNotHeld, p.code())
	assert.False(t, tool.runs())
	assert.Equal(t, 1, strings.Count(p.errors(), "keeping the lock"))
}

func TestLockIsKeptForAMinuteAtMost(t *testing.T) {
	redistest.TakesLong(t)
	t.Parallel()
	server := redistest.Start(t)
	tool := newTool(t)
	p := start(t, urlOf(server), "run", key, "--", "sh", "-c", tool.in(`TOOL 2>&- & wait`))
	tool.awaitReady(p)

	signaled := time.Now()
	p.kill(syscall.SIGTERM)
	client := server.Client()
	free := func() bool { return client.Exists(context.Background(), key).Val() == 0 }
	require.Eventually(t, free, time.Minute+patience, 100*time.Millisecond)
	assert.GreaterOrEqual(t, time.Since(signaled), time.Minute)
	assert.Equal(t, 143, p.code())
	assert.Contains(t, p.errors(), "without waiting for sh")
	assert.True(t, tool.runs())
}

// Ctrl-C reaches a tool once, by the terminal or by the program, and the lock is kept for it.
func TestCtrlCReachesAToolOnce(t *testing.T) {
	t.Parallel()
	for place, script := range map[string]string{
		"the same group": `env --default-signal=INT TOOL & wait`,
		"another group":  `set -m; env --default-signal=INT TOOL & set +m; wait`,
		"the usual trap": `trap 'exit 0' INT; set -m; env --default-signal=INT TOOL & set +m; wait`,
	} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			server := redistest.Start(t)
			tool := newTool(t)
			p := startAtTerminal(t, urlOf(server), "run", key, "--", "sh", "-c", "stty -echo noflsh; "+tool.in(script))
			tool.awaitReady(p.process)

			p.press('C')
			lines := p.line() + p.line() // in any order
			require.Contains(t, lines, "asked")
			require.Contains(t, lines, "keeping the lock")
			tool.requireAnswer(p.process)

			require.NoError(t, tool.gate.Close())
			assert.Equal(t, place == "the usual trap", p.code() == 0)
		})
	}
}

// A helper in the background ignores Ctrl-C. A second Ctrl-C ends the wait for it.
func TestSecondCtrlCEndsTheWait(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	helper := newTool(t)
	shell := []string{"sh", "-c", `trap : INT; stty -echo noflsh; "$@"; echo "exit $?"; read line`, "sh"}
	p := startAtTerminalVia(t, urlOf(server), shell, "run", key, "--", "sh", "-c", helper.in(`TOOL & wait`))
	helper.awaitReady(p.process)

	p.press('C')
	require.Contains(t, p.line(), "for up to a minute or until Ctrl-C (which may end these processes, too)")
	assert.EqualValues(t, 1, server.Client().Exists(t.Context(), key).Val())

	p.press('C')
	require.Contains(t, p.line(), "without waiting for sh")
	require.Equal(t, "exit 130", p.line())
	assert.Zero(t, server.Client().Exists(t.Context(), key).Val())
}

// After Ctrl-C, the terminal shows once why the program waits, wherever standard error goes.
func TestCtrlCShowsTheWaitOnce(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		redirection string
		logged      int
	}{
		"the terminal":          {},
		"nowhere":               {redirection: `2>/dev/null`},
		"a file":                {redirection: `2>"$0"`, logged: 1},
		"a reader that ends":    {redirection: `2>&1 | cat`},
		"a reader that goes on": {redirection: `2>&1 | tee -i`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			helper := newTool(t)
			log := filepath.Join(t.TempDir(), "log")
			script := `trap : INT; stty -echo noflsh; "$@" ` + test.redirection + `; echo ended; read line`
			p := startAtTerminalVia(t, urlOf(redistest.Start(t)), []string{"sh", "-c", script, log},
				"run", key, "--", "sh", "-c", helper.in(`TOOL & wait`))
			helper.awaitReady(p.process)

			p.press('C')
			require.Contains(t, p.line(), "keeping the lock")
			require.NoError(t, helper.gate.Close())
			assert.Equal(t, "ended", p.line())

			text, _ := os.ReadFile(log)
			assert.Equal(t, test.logged, strings.Count(string(text), "keeping the lock"))
		})
	}
}

// SIGINT for a job in the background counts as a key. The program then prints only to standard
// error, because the terminal may stop a job that writes to it.
func TestInterruptedBackgroundJobLeavesTheTerminalAlone(t *testing.T) {
	t.Parallel()
	helper := newTool(t)
	script := `set -m; { "$@" 2>&1 | (trap '' INT; sed -u 's/^redislock/piped/'); } & read line`
	p := startAtTerminalVia(t, urlOf(redistest.Start(t)), []string{"sh", "-c", script, "sh"},
		"run", key, "--", "sh", "-c", helper.in(`TOOL & wait`))
	helper.awaitReady(p.process)

	job, err := syscall.Getpgid(helper.pid())
	require.NoError(t, err)
	require.NoError(t, syscall.Kill(-job, syscall.SIGINT))
	assert.Contains(t, p.line(), "piped: the command has ended")
}

// The second Ctrl-C ends the last process while the program makes its list. So the program does not
// speak of processes that it cannot list.
func TestSecondCtrlCEndsTheLastProcess(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "goes-on")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	shell := []string{
		"sh", "-c", `trap : INT; stty -echo noflsh; "$@"; echo "exit $?"; read line`, "sh",
		"env", roleEnv + "=program among some",
	}

	// Under timeout, the worker gets each key only from the program.
	worker := `trap : INT; echo ready; while [ -e "$0" ]; do sleep 60; done`
	p := startAtTerminalVia(t, urlOf(redistest.Start(t)), shell,
		"run", key, "--", "sh", "-c", `timeout 60 sh -c "$0" "$1" & wait`, worker, file)
	require.Equal(t, "ready", p.line())
	p.press('C')
	require.Contains(t, p.line(), "keeping the lock")

	require.NoError(t, os.Remove(file))
	p.press('C')
	for line := p.line(); line != "exit 130"; line = p.line() {
		assert.NotContains(t, line, "cannot be listed")
	}
}

// A hang-up during the wait after Ctrl-C has not ended the command, so a daemon does not get it.
func TestHangUpAfterCtrlCSparesADaemon(t *testing.T) {
	t.Parallel()
	daemon := newTool(t)
	helper := newTool(t)
	shell := []string{"sh", "-c", `trap : INT; stty -echo noflsh; "$@"; echo "exit $?"; read line`, "sh"}
	p := startAtTerminalVia(t, urlOf(redistest.Start(t)), shell, "run", key, "--", "sh", "-c",
		daemon.in(`trap 'exit 0' INT; echo $PPID; setsid TOOL & `)+helper.in(`TOOL & wait`))
	program, err := strconv.Atoi(p.line())
	require.NoError(t, err)
	require.Equal(t, "readyready", p.line()+p.line())

	p.press('C')
	require.Contains(t, p.line(), "keeping the lock")
	require.NoError(t, syscall.Kill(program, syscall.SIGHUP))
	require.NoError(t, helper.gate.Close())
	require.Equal(t, "exit 0", p.line())
	daemon.requireAnswer(p.process)
}

// Ctrl-C does not reach a daemon, and the lock is not kept for one if the command succeeds.
func TestCtrlCSparesADaemon(t *testing.T) {
	t.Parallel()
	tool := newTool(t)
	shell := []string{"sh", "-c", `trap : INT; stty -echo noflsh; "$@"; echo "exit $?"; read line`, "sh"}
	p := startAtTerminalVia(t, urlOf(redistest.Start(t)), shell, "run", key, "--", "sh", "-c",
		tool.in(`echo $$; trap : INT; setsid env --default-signal=INT TOOL & wait; exit 0`))
	command, err := strconv.Atoi(p.line())
	require.NoError(t, err)
	tool.awaitReady(p.process)
	awaitState(t, "S", command)

	p.press('C')
	require.Equal(t, "exit 0", p.line())
	tool.requireAnswer(p.process)
}

// The lock is kept for work that Ctrl-C has not reached: at the terminal even if a trap exits with
// 0, and in a session of its own, as under su -c, if the command has failed.
func TestCtrlCKeepsTheLockInDoubt(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ script, exit string }{
		"the usual trap":  {`trap 'exit 0' INT; TOOL & wait`, "exit 0"},
		"its own session": {`setsid env --default-signal=INT TOOL & wait`, "exit 130"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := redistest.Start(t)
			tool := newTool(t)
			shell := []string{"sh", "-c", `trap : INT; stty -echo noflsh; "$@"; echo "exit $?"; read line`, "sh"}
			p := startAtTerminalVia(t, urlOf(server), shell, "run", key, "--", "sh", "-c", tool.in(test.script))
			tool.awaitReady(p.process)

			p.press('C')
			require.Contains(t, p.line(), "keeping the lock")
			tool.requireAnswer(p.process)
			assert.EqualValues(t, 1, server.Client().Exists(t.Context(), key).Val())

			require.NoError(t, tool.gate.Close())
			require.Equal(t, test.exit, p.line())
			assert.Zero(t, server.Client().Exists(t.Context(), key).Val())
		})
	}
}

// Work for which the lock is kept after Ctrl-C ends with the lock.
func TestAtMostEndsAToolAfterCtrlC(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	tool := newTool(t)
	shell := []string{"sh", "-c", `trap : INT; stty -echo noflsh; "$@"; echo "exit $?"; read line`, "sh"}
	p := startAtTerminalVia(t, urlOf(redistest.Start(t)), shell,
		"run", "-at-most", "9s", key, "--", "sh", "-c", tool.in(`setsid TOOL & wait`))
	tool.awaitReady(p.process)

	p.press('C')
	require.Contains(t, p.line(), "keeping the lock")
	require.Equal(t, "asked", p.line())
	require.Eventually(t, func() bool { return !tool.runs() }, patience, 10*time.Millisecond)
}

func TestCtrlZStopsATool(t *testing.T) {
	t.Parallel()
	tool := newTool(t)
	p := startAtTerminalVia(t, urlOf(redistest.Start(t)), byAShell,
		"run", key, "--", "sh", "-c", "echo $PPID; "+tool.in(`setsid TOOL & wait`))
	program, err := strconv.Atoi(p.line())
	require.NoError(t, err)
	tool.awaitReady(p.process)

	p.press('Z')
	awaitState(t, "T", tool.pid(), program)
	p.press('J')
	awaitState(t, "S", tool.pid())
}

// A signal that is meant for the command alone reaches a tool if it kills the command.
func TestFatalSignalReachesATool(t *testing.T) {
	t.Parallel()
	tool := newTool(t)
	p := start(t, urlOf(redistest.Start(t)), "run", key, "--", "sh", "-c", tool.in(`setsid TOOL & wait`))
	tool.awaitReady(p)

	p.kill(syscall.SIGUSR2)
	require.Equal(t, "asked", p.line())
	p.awaitError("keeping the lock")
	require.NoError(t, tool.gate.Close())
	assert.Equal(t, exitSignal+int(syscall.SIGUSR2), p.code())
}

// A script that cleans up and exits after SIGHUP was canceled, even if its exit code is 0.
func TestTrappedHangUpReachesATool(t *testing.T) {
	t.Parallel()
	tool := newTool(t)
	p := start(t, urlOf(redistest.Start(t)), "run", key, "--", "sh", "-c",
		tool.in(`trap 'exit 0' HUP; setsid TOOL & wait`))
	tool.awaitReady(p)

	p.kill(syscall.SIGHUP)
	require.Equal(t, "asked", p.line())
	p.awaitError("keeping the lock")
	require.NoError(t, tool.gate.Close())
	assert.Zero(t, p.code())
}

// A command that is ended because of the lock has not failed by an earlier SIGHUP. So a tool gets
// only SIGTERM, and can clean up.
func TestLostLockAfterAReloadAsksAToolOnce(t *testing.T) {
	t.Parallel()
	redistest.TakesLong(t)
	server := redistest.Start(t)
	tool := newTool(t)
	p := start(t, urlOf(server), "run", "-ttl", "6s", key, "--", "sh", "-c",
		tool.in(`trap 'echo reloaded' HUP; setsid TOOL & wait; wait`))
	tool.awaitReady(p)

	p.kill(syscall.SIGHUP)
	require.Equal(t, "reloaded", p.line())
	require.NoError(t, server.Client().Del(t.Context(), key).Err())
	require.Equal(t, "asked", p.line())
	assert.Equal(t, exitNotHeld, p.code())
	p.noMoreLines()
}

// When a terminal hangs up, the whole job gets SIGHUP. The lock is kept for a tool even if the
// command has ended before the program handles the signal.
func TestHangUpKeepsTheLockForATool(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	tool := newTool(t)
	p := startAtTerminal(t, urlOf(server),
		"run", "-ttl", "10m", key, "--", "sh", "-c", "echo $$; "+tool.in(`setsid TOOL & wait`))
	command, err := strconv.Atoi(p.line())
	require.NoError(t, err)
	tool.awaitReady(p.process)

	p.kill(syscall.SIGSTOP) // so that the command is faster
	awaitState(t, "T", p.pid())
	require.NoError(t, syscall.Kill(-p.pid(), syscall.SIGHUP))
	awaitState(t, "Z", command)
	p.kill(syscall.SIGCONT)

	lines := p.line() + p.line() // in any order
	require.Contains(t, lines, "asked")
	require.Contains(t, lines, "keeping the lock")
	assert.EqualValues(t, 1, server.Client().Exists(t.Context(), key).Val())

	require.NoError(t, tool.gate.Close())
	assert.Equal(t, 129, p.code())
}

// The daemon of a command that ends by itself stays, and does not keep the lock.
func TestDaemonStaysAfterHarmlessSignals(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	tool := newTool(t)
	p := start(t, urlOf(server), "run", key, "--", "sh", "-c",
		tool.in(`trap 'exit 0' USR1; setsid TOOL 2>&- & wait`))
	tool.awaitReady(p)

	p.kill(syscall.SIGWINCH)
	p.kill(syscall.SIGUSR1)
	assert.Zero(t, p.code())
	assert.Empty(t, p.errors())
	assert.Zero(t, server.Client().Exists(t.Context(), key).Val())
	tool.requireAnswer(p)
}

func TestNestedRunPassesASignalOnOnce(t *testing.T) {
	t.Parallel()
	inner := []string{"env", roleEnv + "=program", os.Args[0], "run", "inner", "--"}
	p := start(t, urlOf(redistest.Start(t)), append(append([]string{"run", key, "--"}, inner...), counting()...)...)
	require.Equal(t, "ready", p.line())

	for range 3 {
		p.kill(syscall.SIGTERM)
		require.Equal(t, syscall.SIGTERM.String(), p.line())
		p.kill(syscall.SIGUSR1) // arrives after a second SIGTERM
		require.Equal(t, syscall.SIGUSR1.String(), p.line())
	}
}

// A child that the program has from the shell that it replaces is not the command's. The command's
// orphans are found by their token then, as on other systems than Linux.
func TestInheritedChildIsLeftAlone(t *testing.T) {
	t.Parallel()
	helper := newTool(t)
	tool := newTool(t)
	shell := []string{"sh", "-c", helper.in(`TOOL 2>&- & read line; exec "$@"`), "sh"}
	p := startVia(t, urlOf(redistest.Start(t)), shell,
		"run", key, "--", "sh", "-c", tool.in(`(setsid TOOL &); read line`))
	helper.awaitReady(p)
	_, err := fmt.Fprintln(p.stdin)
	require.NoError(t, err)
	tool.awaitReady(p)

	p.kill(syscall.SIGTERM)
	require.Equal(t, "asked", p.line())
	p.awaitError(fmt.Sprintf("waiting for sh (pid %d)\n", tool.pid()))
	require.NoError(t, tool.gate.Close())
	assert.Equal(t, 143, p.code())
	helper.requireAnswer(p)
}

// The first process of a container waits for a tool, too. Without a /proc of its own, it still
// reaches the command's group.
func TestProcess1WaitsForATool(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		via    []string
		script string
	}{
		"with proc":    {asProcess1(t), `setsid TOOL &`},
		"without proc": {[]string{"unshare", "--pid", "--fork"}, `TOOL &`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			tool := newTool(t)
			p := startVia(t, urlOf(redistest.Start(t)), test.via,
				"run", key, "--", "sh", "-c", tool.in(test.script+` read line; kill -TERM 1; wait`))
			require.Equal(t, "ready", p.line())

			require.NoError(t, p.stdin.Close())
			p.awaitError("keeping the lock")
			require.NoError(t, tool.gate.Close())
			assert.Equal(t, "asked", p.line())
			assert.Equal(t, 143, p.code())
		})
	}
}
