package server

import (
	"crypto/sha1"
	"embed"
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/assert"
)

// ScriptOf returns a script that is in no file, for the tests that run one.
func ScriptOf(source string) *Script {
	sum := sha1.Sum([]byte(source))
	return &Script{load: func() (any, any) { return source, hex.EncodeToString(sum[:]) }}
}

// A script never runs without one of its files, which may be the one that checks for a master.
func TestNewScript_missingFile(t *testing.T) {
	defer func(all []*Script) { Scripts = all }(Scripts)
	assert.Panics(t, func() { NewScript(embed.FS{}, "missing").Source() })
}
