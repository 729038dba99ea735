// Guest runs a cluster, its clients and its faults inside the virtual machine of `cargo xtask vm`:
//
//	guest SEED SERVER RESULTS
//
// It needs a kernel of its own, whose disks, network and clock it changes. That machine's time depends only on the
// instructions that it has run, so the time limits here hold exactly, however busy the host is.
//
// RESULTS gets the members' logs, their write-ahead logs and the clients' histories, which `judge` reads. What can be
// judged at once is printed as a line that begins with "VIOLATION", and ends the run.
package main

import (
	"bytes"
	"fmt"
	"os"
	"runtime/pprof"
	"strconv"
	"sync/atomic"
	"time"
)

// runLimit only ends a test that hangs: each step has a limit of its own.
const runLimit = 8 * time.Minute

var (
	started = time.Now()
	// hasViolation ends the run after the present episode.
	hasViolation atomic.Bool
)

func main() {
	if len(os.Args) != 4 {
		fatal("usage: guest SEED SERVER RESULTS")
	}
	if !bytes.Contains(must(os.ReadFile("/proc/cmdline")), []byte("dolmen_vm=1")) {
		fatal("this is not the virtual machine of `cargo xtask vm`, and its disks and routes would be overwritten")
	}
	seed := must(strconv.ParseUint(os.Args[1], 10, 64))
	time.AfterFunc(runLimit, func() {
		check(pprof.Lookup("goroutine").WriteTo(os.Stdout, 1))
		fatal("the run has taken %s", runLimit)
	})
	plan := drawPlan(seed)
	say("seed %d: %+v", seed, plan.setting)

	world := newWorld(plan.setting, os.Args[2], os.Args[3])
	for _, episode := range plan.episodes {
		if hasViolation.Load() {
			break
		}
		world.play(episode)
	}
	world.finish()
	say("finished")
}

func say(format string, arguments ...any) {
	fmt.Printf("%8.3f %s\n", time.Since(started).Seconds(), fmt.Sprintf(format, arguments...))
}

// violation reports a fault of the server.
func violation(format string, arguments ...any) {
	hasViolation.Store(true)
	fmt.Printf("VIOLATION at %.3f: %s\n", time.Since(started).Seconds(), fmt.Sprintf(format, arguments...))
}

// fatal reports a fault of the test.
func fatal(format string, arguments ...any) {
	say("cannot continue: "+format, arguments...)
	os.Exit(1)
}

func check(err error) {
	if err != nil {
		fatal("%v", err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
