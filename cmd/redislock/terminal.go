//go:build unix

package main

import (
	"os"
	"syscall"
	"unsafe"
)

// sayAtTerminal is like say, but the terminal shows the line once, wherever standard error goes.
// A file gets the line, too. A pipe does not, because its reader may copy it to the terminal.
func sayAtTerminal(format string, args ...any) {
	terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY, 0)
	if err != nil {
		say(format, args...)
		return
	}
	defer terminal.Close()

	// After stty tostop, a write from the background would stop this process, and so its refreshes.
	if !inForeground(terminal) {
		say(format, args...)
		return
	}

	if info, err := os.Stderr.Stat(); err == nil && info.Mode().IsRegular() {
		say(format, args...)
	}
	sayTo(terminal, format, args...)
}

// inForeground reports whether this process belongs to the foreground job of its terminal.
func inForeground(terminal *os.File) bool {
	var group int32
	_, _, err := syscall.Syscall(syscall.SYS_IOCTL, terminal.Fd(), syscall.TIOCGPGRP, uintptr(unsafe.Pointer(&group)))
	return err == 0 && int(group) == syscall.Getpgrp()
}
