// What the README and the help say about the times of -at-most.

//go:build unix

package main

import (
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAtMostAsItIsPrinted(t *testing.T) {
	t.Parallel()
	assert.Regexp(t, `-at-most time .*SIGTERM .*ttl/3 earlier`, strings.Join(output(t, "", "run", "-h"), "\n"))

	readme, err := os.ReadFile("README.md")
	require.NoError(t, err)
	rows := regexp.MustCompile("(?m)^\\| `(-at-most .*)` \\| (\\S+) \\| (\\S+) \\|$").
		FindAllStringSubmatch(string(readme), -1)
	require.NotEmpty(t, rows)

	for _, row := range rows {
		r, err := parseRun(append(strings.Fields(row[1]), key, "--", "true"))
		require.NoError(t, err)
		begin := time.Unix(1_000_000, 0)
		end := begin.Add(r.atMost)
		g := newGuard(end, r.ttl, r.atMost)

		_, termAt := g.look(begin, end)
		sig, killAt := g.look(termAt, end)
		assert.Equal(t, syscall.SIGTERM, sig)
		assert.Equal(t, row[2], termAt.Sub(begin).Round(100*time.Millisecond).String())
		assert.Equal(t, row[3], killAt.Sub(begin).Round(100*time.Millisecond).String())
	}
}
