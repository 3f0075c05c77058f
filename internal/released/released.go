// Package released has the version that users have. Programs that were written for it must go on
// working, and its processes share locks with newer ones.
package released

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Commit is that version.
const Commit = "0425b4d"

// needHistory skips a test in a shallow clone, which does not have that version.
func needHistory(t testing.TB, root string) {
	t.Helper()
	shallow, err := exec.Command("git", "-C", root, "rev-parse", "--is-shallow-repository").Output()
	if err == nil && string(shallow) == "true\n" {
		t.Skip("this is a shallow clone: git fetch --unshallow")
	}
}

// Extract copies files of that version into a directory, or all if none are named. root is the
// directory of this tree.
func Extract(t testing.TB, root, into string, paths ...string) {
	t.Helper()
	needHistory(t, root)
	archive := exec.Command("sh", "-ec", `
		git archive --output="$0/released.tar" `+Commit+` "$@"
		tar xf "$0/released.tar" -C "$0"
		rm "$0/released.tar"`)
	archive.Args = append(append(archive.Args, into), paths...)
	archive.Dir = root
	out, err := archive.CombinedOutput()
	require.NoError(t, err, "this needs the history of the repository: %s", out)
}

// Files returns the names of the files of that version whose names match an extended regular
// expression.
func Files(t testing.TB, root, pattern string) []string {
	t.Helper()
	needHistory(t, root)
	list := exec.Command("sh", "-ec", `git ls-tree -r --name-only `+Commit+` | grep -E "$0"`, pattern)
	list.Dir = root
	out, err := list.Output()
	require.NoError(t, err, "this needs the history of the repository")
	return strings.Fields(string(out))
}
