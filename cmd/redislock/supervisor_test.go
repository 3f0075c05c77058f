//go:build unix

package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestAftermath(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		state aftermath
		next  step
	}{
		"nothing is left":        {aftermath{canceled: true}, stepRelease},
		"a signal may yet come":  {aftermath{running: true}, stepWait},
		"a daemon":               {aftermath{running: true, waited: signalDelay}, stepRelease},
		"a signal has just come": {aftermath{running: true, signaled: true, waited: signalDelay}, stepWait},
		"canceled":               {aftermath{running: true, canceled: true, waited: signalDelay}, stepWait},
		"canceled, and slow":     {aftermath{running: true, canceled: true, waited: 59 * time.Second}, stepAnnounce},
		"canceled a minute ago":  {aftermath{running: true, canceled: true, waited: time.Minute}, stepAbandon},
		"two signals came together": {
			aftermath{running: true, canceled: true, signaled: true, waited: time.Second}, stepWait,
		},
		"a second Ctrl-C":         {aftermath{running: true, canceled: true, impatient: true}, stepAbandon},
		"the same, but too late":  {aftermath{running: true, lockEnds: true, impatient: true}, stepWait},
		"the lock ends":           {aftermath{running: true, lockEnds: true, waited: time.Second}, stepWait},
		"the lock has come back":  {aftermath{running: true, lockEnds: true, waited: time.Minute}, stepKill},
		"another user's are left": {aftermath{running: true, lockEnds: true, hopeless: true}, stepRelease},
	} {
		assert.Equal(t, test.next, test.state.next(), name)
	}
}
