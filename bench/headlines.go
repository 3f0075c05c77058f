package main

// libraries are the heads of the columns in the README.
var libraries = [...]string{"redislock", "bsm/redislock", "redsync", "rueidislock"}

// A headline is a row in the README.
type headline struct {
	head    string // names the setting of this library
	figures column
	of      [len(libraries)]string // the participants. Each peer has its best setting for the row
}

var headlineRows = []headline{
	{
		head:    "uncontended locks per second, 1 goroutine (`Obtain`)",
		figures: rateOfOne,
		of:      [...]string{"redislock, no retry", "bsm/redislock", "redsync", "rueidislock, one key"},
	},
	{
		head:    "the same with 64, each library pipelined (`AutoPipeliner`)",
		figures: rateOfMany,
		of: [...]string{
			"redislock, no retry, pipelined", "bsm/redislock, pipelined", "redsync, pipelined", "rueidislock, one key",
		},
	},
	{
		head:    "longest wait among 32 clients, ms (`FairQueue`)",
		figures: longestWait,
		of:      [...]string{"redislock, FairQueue", "bsm/redislock", "redsync", "rueidislock, three keys"},
	},
	{
		head:    "process memory for each of 100,000 locks kept alive, bytes (`TickWatchdog`)",
		figures: bytesPerLock,
		of: [...]string{
			"redislock, watchdog, pipelined", "bsm/redislock, pipelined", "redsync, pipelined", "rueidislock, one key",
		},
	},
	{
		head:    "locks, out of 4, blocked until their TTL after Redis crashed and kept its data (`MaxWait`)",
		figures: column{job: killedWithData, figure: "stuck"},
		of:      [...]string{"redislock, backoff", "bsm/redislock", "redsync", "rueidislock, one key"},
	},
}

// headlines returns the table of the README. Its figures are those of the other tables, without
// their spreads. The median waits in the sentence below it have to be copied by hand.
func headlines(found findings) string {
	var heads []string
	for _, row := range headlineRows {
		heads = append(heads, row.head)
	}

	return table(heads, libraries[:], func(row, library int) string {
		figures := headlineRows[row].figures
		name := headlineRows[row].of[library]
		if !figures.has(found, name) {
			return ""
		}
		return figures.format(figures.median(found, name))
	})
}
