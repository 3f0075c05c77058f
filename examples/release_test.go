// What a maintainer does to make a release, and what a newcomer does with it.

//go:build unix && newcomer

package examples_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/bsm/redislock/internal/redistest"
)

// A maintainer has a clone of a repository.
type maintainer struct {
	t     *testing.T
	clone string
}

// newMaintainer clones a repository, and adds the history of this tree, which has the released
// version.
func newMaintainer(t *testing.T, repository *Repository) maintainer {
	t.Helper()
	tree, err := filepath.Abs(root)
	require.NoError(t, err)
	m := maintainer{t, t.TempDir()}
	m.do("git clone --quiet " + repository.Dir + " . && git fetch --quiet --no-tags " + tree + " HEAD")
	return m
}

// try runs lines of shell in the clone.
func (m maintainer) try(lines string) (output string, err error) {
	run := exec.Command("sh", "-e", "-c", lines)
	run.Dir = m.clone
	run.Env = append(os.Environ(), "GOFLAGS=-trimpath",
		"GIT_AUTHOR_NAME=-", "GIT_AUTHOR_EMAIL=-", "GIT_COMMITTER_NAME=-", "GIT_COMMITTER_EMAIL=-")
	out, err := run.CombinedOutput()
	return string(out), err
}

// do is like try, for lines that must succeed.
func (m maintainer) do(lines string) (output string) {
	m.t.Helper()
	output, err := m.try(lines)
	require.NoError(m.t, err, "%s\n%s", lines, output)
	return output
}

// After a release, an empty module installs the library, each nested module and the command at that
// tag, and runs README's first program.
func TestInstall_release(t *testing.T) {
	t.Parallel()
	const version = "v0.11.0"
	repository := Publish(t, root)
	m := newMaintainer(t, repository)

	printed := m.do(".ci/release " + version)
	assert.Empty(t, m.do("git ls-remote --tags origin"), "it pushes nothing itself")
	m.do(regexp.MustCompile(`(?m)^git push .*$`).FindString(printed))
	assert.Empty(t, m.do("git status --porcelain"))
	m.do(`for file in $(git ls-files '*go.mod'); do (cd "$(dirname "$file")" && go mod tidy -diff); done`)
	again, err := m.try(".ci/release " + version)
	assert.Error(t, err)
	assert.Contains(t, again, "does not come after "+version)

	machine := NewMachine(t).With(repository.Reach()...)
	for _, module := range []string{"rlprome", "otel", "gocron"} {
		app := machine.Directory(module)
		app.Do("go mod init example.com/app; go get github.com/bsm/redislock/" + module + "@" + version)
		app.Run("go", "build", "github.com/bsm/redislock/"+module)
		assert.Contains(t, app.Run("go", "list", "-m", "all"), "github.com/bsm/redislock "+version+"\n")
	}

	app := machine.Directory("app")
	app.Do("go mod init example.com/app; go get github.com/bsm/redislock@" + version)
	app.Write("main.go", program(t, "README.md", redistest.Start(t).Addr))
	assert.Contains(t, app.Do("go mod tidy; go run ."), "working under the lock")

	app.Do("go install github.com/bsm/redislock/cmd/redislock@" + version)
	assert.Equal(t, "redislock "+version+"\n", app.Run(machine.Dir+"/bin/redislock", "-version"))
}

// A release is refused with a reason, and leaves neither a commit nor a tag.
func TestInstall_releaseIsRefused(t *testing.T) {
	t.Parallel()
	m := newMaintainer(t, Publish(t, root))
	for _, test := range []struct{ before, version, reason string }{
		{version: "", reason: "usage"},
		{version: "0.11.0", reason: `"0.11.0" is no version`},
		{version: "v0.11", reason: `"v0.11" is no version`},
		{version: "v2.0.0", reason: "the import path would have to change"},
		{version: "v0.9.9", reason: "does not come after v0.10.0"},
		{before: "touch forgotten", version: "v0.11.0", reason: "?? forgotten"},
		{before: "echo >CHANGELOG.md; git commit -qam Forget", version: "v0.11.0", reason: "has no heading"},
		{
			before:  "sed -i 's/DefaultPrefix/OlderName/' rlprome/collector.go; git commit -qam Rename",
			version: "v0.11.0",
			reason:  "DefaultPrefix: removed",
		},
	} {
		m.do("git reset -q --hard origin/main; git clean -qf\n" + test.before)
		head := m.do("git rev-parse HEAD")

		output, err := m.try(".ci/release " + test.version)
		assert.Error(t, err)
		assert.Contains(t, output, test.reason)
		assert.Equal(t, head, m.do("git rev-parse HEAD; git tag"))
	}
}
