//go:build unix

package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func pidsOf(procs []proc) (pids []int) {
	for _, p := range procs {
		pids = append(pids, p.pid)
	}
	return pids
}

// In these tables, redislock has the pid 10, its command has 20, and the token is T.
func TestFamilyFindsItsMembers(t *testing.T) {
	t.Parallel()
	command := proc{pid: 20, parent: 10, group: 20}
	tool := proc{pid: 30, parent: 20, group: 30, start: "noon"}
	orphan := proc{pid: 30, parent: 1, group: 30, start: "noon"}
	inGroup := proc{pid: 40, parent: 1, group: 20}
	type list struct {
		ended   bool
		all     []proc
		members []int
	}

	for name, test := range map[string]struct {
		adopter int
		lists   []list
	}{
		"descendants in any group": {lists: []list{{
			all:     []proc{{pid: 5, parent: 30}, command, tool, {pid: 31, parent: 10, group: 10}},
			members: []int{5, 20, 30},
		}}},
		"an orphan in the group": {lists: []list{{ended: true, all: []proc{inGroup}, members: []int{40}}}},
		"an adopted orphan": {adopter: 10, lists: []list{{
			all:     []proc{orphan, {pid: 31, parent: 10}},
			members: []int{31},
		}}},
		"a server has copied the token, and orphans are adopted": {adopter: 10, lists: []list{{
			all: []proc{{pid: 31, parent: 2, env: "REDISLOCK_TOKEN=T"}},
		}}},
		"orphans with the token": {lists: []list{{
			all: []proc{
				{pid: 31, env: "A=b REDISLOCK_TOKEN=T make"},
				{pid: 32, env: "REDISLOCK_OUTER_TOKENS=S T REDISLOCK_TOKEN=U"},
				{pid: 33, env: "REDISLOCK_TOKEN=TT"},
				{pid: 34, env: "REDISLOCK_OUTER_TOKENS= REDISLOCK_TOKEN=U redislock release -token T"},
				{pid: 35, env: "OLD_REDISLOCK_TOKEN=T"},
			},
			members: []int{31, 32},
		}}},
		"an orphan that was seen before": {lists: []list{
			{all: []proc{command, tool}, members: []int{20, 30}},
			{ended: true, all: []proc{orphan}, members: []int{30}},
		}},
		"a reused pid": {lists: []list{
			{all: []proc{command, tool}, members: []int{20, 30}},
			{ended: true, all: []proc{{pid: 30, parent: 1, group: 30, start: "night"}}},
		}},
		"the reused pid of the command": {lists: []list{
			{ended: true, all: []proc{{pid: 20, parent: 1, group: 20}, inGroup}},
		}},
		"the reused id of its group": {lists: []list{
			{ended: true, all: []proc{orphan}},
			{ended: true, all: []proc{inGroup, {pid: 2, parent: 0, group: 0}}},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := family{token: "T", adopter: test.adopter, leader: 20, seen: make(map[int]string)}
			for i, list := range test.lists {
				f.ended = list.ended
				assert.ElementsMatch(t, list.members, pidsOf(f.find(list.all)), "list %d", i)
			}
		})
	}
}

func TestFamilyLeavesNestedProcessesToTheirRun(t *testing.T) {
	t.Parallel()
	const nested = "REDISLOCK_OUTER_TOKENS=T REDISLOCK_TOKEN=U"
	f := family{token: "T"}
	assert.Equal(t, []int{20, 30, 31, 40}, pidsOf(f.withoutNested([]proc{
		{pid: 20, parent: 10, env: "REDISLOCK_TOKEN=T"}, // another redislock
		{pid: 21, parent: 20, env: nested},
		{pid: 22, parent: 21},
		{pid: 30, parent: 10, env: nested}, // the daemon of a run that has ended
		{pid: 31, parent: 30, env: nested},
		{pid: 40, parent: 20, env: "REDISLOCK_TOKEN=V"}, // a script has set the variable
	})))
}

func TestTargets(t *testing.T) {
	t.Parallel()
	stranger := proc{pid: 99, group: 90}
	for name, test := range map[string]struct {
		recipients []proc
		ids        []int
	}{
		"whole groups, once":      {[]proc{{pid: 20, group: 20}, {pid: 21, group: 20}}, []int{-20}},
		"the group of redislock":  {[]proc{{pid: 20, group: 10}, {pid: 21, group: 10}}, []int{20, 21}},
		"a group with a stranger": {[]proc{{pid: 20, group: 90}}, []int{20}},
		"special groups":          {[]proc{{pid: 20, group: 0}, {pid: 21, group: 1}}, []int{20, 21}},
		"none":                    {},
	} {
		assert.Equal(t, test.ids, targets(append(test.recipients, stranger), test.recipients, 10), name)
	}
}

func TestDescribeProcesses(t *testing.T) {
	t.Parallel()
	for text, procs := range map[string][]proc{
		"processes that cannot be listed":      nil,
		"make (pid 2), (pid 3)":                {{pid: 2, name: "make"}, {pid: 3}},
		"(pid 2), (pid 3), (pid 4) and 1 more": {{pid: 2}, {pid: 3}, {pid: 4}, {pid: 5}},
	} {
		assert.Equal(t, text, describeProcesses(procs))
	}
}
