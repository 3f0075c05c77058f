//go:build unix

package main

import (
	"context"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// A proc is a process in a list of all that run on this machine. Such a list has no zombies.
type proc struct {
	pid      int
	parent   int
	group    int
	terminal string // the same for all processes at one terminal
	start    string // when it has started, which tells it from a later process with the same pid
	name     string
	env      string // its variables, separated by spaces, or empty if they cannot be read
}

// listByProc reads the processes from Linux's /proc.
func listByProc() (all []proc) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil // there is no /proc, or it has the pids of another container
	}
	stat, _ := os.ReadFile("/proc/self/stat")
	self, _ := parseStat(string(stat))

	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		if number(entry.Name()) == 0 {
			continue
		}
		stat, _ := os.ReadFile("/proc/" + entry.Name() + "/stat")
		p, runs := parseStat(string(stat))
		if !runs {
			continue
		}

		// An older process is not the command's, and reading its memory may block.
		if number(p.start) >= number(self.start) {
			env, _ := os.ReadFile("/proc/" + entry.Name() + "/environ")
			p.env = strings.ReplaceAll(string(env), "\x00", " ")
		}
		all = append(all, p)
	}
	return all
}

// parseStat parses the text of /proc/PID/stat, and reports whether it describes a running process.
func parseStat(stat string) (p proc, runs bool) {
	pid, rest, _ := strings.Cut(stat, " (")
	end := strings.LastIndexByte(rest, ')') // a name may contain parentheses
	fields := strings.Fields(rest[end+1:])
	if end < 0 || len(fields) < 20 {
		return proc{}, false
	}

	p = proc{
		pid:      int(number(pid)),
		parent:   int(number(fields[1])),
		group:    int(number(fields[2])),
		terminal: fields[4],
		start:    fields[19],
		name:     rest[:end],
	}

	// A process also looks like a zombie if only its first thread has ended.
	zombie := fields[0] == "Z" || fields[0] == "X"
	threads := number(fields[17])
	return p, !zombie || threads > 1
}

// psPatience is how long ps may take. The lock is not guarded during this time.
const psPatience = time.Second

// listByPS asks ps(1) for the processes. It does not search PATH, which is the command's.
func listByPS() (all []proc) {
	withEnv := "-e"
	switch runtime.GOOS {
	case "darwin":
		withEnv = "-E"
	case "linux":
		withEnv = "e"
	}

	ctx, cancel := context.WithTimeout(context.Background(), psPatience)
	defer cancel()
	ps := exec.CommandContext(ctx, "/bin/ps", "-A", "-ww", withEnv,
		"-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat=", "-o", "tty=", "-o", "lstart=", "-o", "command=")
	ps.Env = []string{"LC_ALL=C"}                        // and no token, so ps is not taken for the command's
	ps.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // out of the reach of Ctrl-C
	out, err := ps.Output()
	if err != nil {
		return nil
	}

	for line := range strings.Lines(string(out)) {
		if p, runs := parsePS(line); runs {
			all = append(all, p)
		}
	}
	return all
}

// parsePS parses a line of listByPS's ps, and reports whether it describes a running process.
func parsePS(line string) (p proc, runs bool) {
	fields := strings.Fields(line)
	if len(fields) < 11 || number(fields[0]) == 0 {
		return proc{}, false
	}

	// ps does not show where the arguments end and the variables begin, or the other way round.
	command := fields[10:]
	p = proc{
		pid:      int(number(fields[0])),
		parent:   int(number(fields[1])),
		group:    int(number(fields[2])),
		terminal: fields[4],
		start:    strings.Join(fields[5:10], " "),
		env:      strings.Join(command, " "),
	}

	// The BSDs print the variables first. A word of a value must not get into a log as the name.
	if !strings.Contains(command[0], "=") {
		p.name = command[0]
	}
	return p, fields[3][0] != 'Z'
}

// number returns the number in a text, or 0 if there is none.
func number(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}
