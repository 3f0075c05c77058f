package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The speed of a machine changes from second to second. So the processes that measure uncontended
// locks take turns of some milliseconds. Each of them writes a line when it is ready for a turn,
// and reads a line before it begins.

// turnLength is how long one participant works while the others wait.
const turnLength = 20 * time.Millisecond

// A player is the process of a participant that takes turns.
type player struct {
	in   io.WriteCloser
	out  *bufio.Reader
	wait func() error
}

// measureInTurns lets participants do a job in turns, and returns their results in the same order.
func measureInTurns(t testing.TB, participants []participant, job job) (results []result) {
	var players []player
	for _, p := range participants {
		players = append(players, startPlayer(t, p.name, job))
	}

	for range job.Time / turnLength {
		// What a process leaves to the background must not always delay the same other one.
		for _, i := range rand.Perm(len(players)) {
			_, err := fmt.Fprintln(players[i].in)
			require.NoError(t, err)
			players[i].awaitReady(t)
		}
	}

	for _, p := range players {
		var r result
		require.NoError(t, p.in.Close())
		require.NoError(t, json.NewDecoder(p.out).Decode(&r))
		require.NoError(t, p.wait())
		results = append(results, r)
	}
	return results
}

// startPlayer starts the process of a participant, and waits until it is ready for its first turn.
func startPlayer(t testing.TB, name string, job job) player {
	command := process(t, name, job)
	in, err := command.StdinPipe()
	require.NoError(t, err)
	out, err := command.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, command.Start())

	p := player{in: in, out: bufio.NewReader(out), wait: command.Wait}
	p.awaitReady(t)
	return p
}

func (p player) awaitReady(t testing.TB) {
	_, err := p.out.ReadString('\n')
	require.NoError(t, err)
}

// eachTurn calls work in each turn of this process.
func eachTurn(work func()) {
	turns := bufio.NewScanner(os.Stdin)
	for fmt.Println(); turns.Scan(); fmt.Println() {
		work()
	}
}
