// Package verify tries to break redislock. Many clients use it while faults happen, and the package
// checks what they saw.
//
// # What is checked
//
//  1. An exclusive lock never has two holders whose Done is open, a writer never holds a lock beside
//     readers, and a semaphore never has more holders than its limit. No caller obtains a lock before
//     its HoldAtLeast has passed, or holds one for longer than HoldAtMost. No refresh succeeds
//     after a release.
//  2. Fencing tokens grow in the order in which the lock was obtained.
//  3. A watched lock is not lost while its process runs and its Redis answers.
//  4. A call with a FairQueue or a MaxWait ends with an error only at its deadline, because faults
//     pass. An election ends only with its context or its function.
//  5. Once a fault has ended, every worker that waits in order gets its turn within 20 seconds
//     (simulated workers within two minutes), and some worker obtains every key.
//  6. No lock stays without a holder. One lock in four has a TTL of two minutes, so that it does not
//     expire before the check.
//  7. Nothing is left: no key except the fencing counters, and no goroutine once the clients are
//     closed.
//
// If Redis loses its data, the first three cannot hold. Violations are then counted but do not fail
// the test, except for locks that replicas have confirmed.
//
// # Faults on real servers
//
// The servers are one behind a proxy, a master with replicas and Sentinels, a Cluster, and a quorum
// of five. They are killed, stopped and wiped, a replica takes over, slots move, replies are late,
// connections break, and commands are refused. faults.go has all of them.
//
// # Simulation
//
// In the simulation, an hour of faults takes a few minutes. It runs the unmodified library,
// go-redis and the Lua scripts in a bubble of testing/synctest, where time passes as soon as all
// goroutines wait. The server is miniredis, and the network consists of connections in memory. Each
// client has a distance of its own to each server. A server needs 250 µs for each command, so too
// many commands overload it.
//
// Each round has one server or a quorum of three, and three kinds of locks. For those named once
// and crowd, all callers come at the same moment. The former try only once, as a nightly job does.
// The latter are hundreds, and must get the lock within 40 seconds. The time of hurried waiters
// ends around a handover. Watchdogs with intervals refresh every 8 to 250 ms.
//
// For 40 seconds, several faults happen at a time, such as late packets, half-open connections,
// silent servers, paused processes and refused commands. In the next 30 seconds, only those happen
// that must not cost a watched lock, such as closed idle connections. sim_faults.go has all of
// them.
//
// The test can look into the simulated servers, so it also checks that
//
//   - Redis keeps each lock for at least as long as its holder relies on it
//   - each script follows the rules of the queue: no caller gets the lock without room for it or before
//     the first waiter, and no caller waits that could have the lock
//   - a lock is free two seconds after its release has failed, if Redis answers
//   - the servers answer in time 20 seconds after the last fault, although clients repeat what was not
//     answered
//   - a call ends with ErrNotObtained only if another caller had the lock during the call, or a part
//     of its minimum hold was left
//
// On a quorum, the last rule has an exception. Callers that come at the same moment may split the
// votes, so a call that tries only briefly may be refused although nobody has the lock. A round
// fails if all callers are refused like this at more than a tenth of the moments at which a key is
// wanted.
package verify
