package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dolmen.invalid/interop/internal/cluster"
)

// scope says what a fault controls.
type scope int

const (
	environment scope = iota
	oneProcess
	membership
	allProcesses
)

type fault struct {
	name  string
	scope scope
	// sparesOthers is true if the other members must continue to serve.
	sparesOthers bool
	// inject begins the fault, and returns the function that ends it.
	inject func(w *world, m *cluster.Member, random *rand.Rand) (repair func())
}

var faults = []fault{
	{name: "kill", scope: oneProcess, sparesOthers: true, inject: kill},
	{name: "isolate", sparesOthers: true, inject: isolate},
	{name: "replace", scope: membership, inject: replace},
	{name: "clock-jump", inject: stepClock},
	{name: "power-cut", scope: oneProcess, sparesOthers: true, inject: cutPower},
	{name: "loss", inject: losePackets},
	{name: "pause", scope: oneProcess, sparesOthers: true, inject: pause},
	{name: "kill-all", scope: allProcesses, inject: killAll},
	{name: "one-way", inject: cutOneWay},
	{name: "add-and-remove", scope: membership, inject: addAndRemove},
	{name: "slow-disk", inject: slowDisk},
	{name: "stop", scope: oneProcess, sparesOthers: true, inject: stop},
	{name: "delay", inject: delayPackets},
	{name: "lost-disk", scope: membership, inject: loseDisk},
	{name: "cut-link", inject: cutLink},
	{name: "power-cut-all", scope: allProcesses, inject: cutAllPower},
	{name: "move-leader", inject: moveLeader},
	{name: "priorities", inject: shufflePriorities},
	{name: "resets", inject: resetConnections},
	{name: "failed-join", scope: membership, inject: failToJoin},
}

// stopLimit is how long a member may take to shut down.
const stopLimit = 30 * time.Second

// requireRunning keeps a restart from hiding a crash.
func requireRunning(members ...*cluster.Member) {
	for _, m := range members {
		if m.Exited() {
			violation("%s has ended by itself: %v", m, m.ExitState())
		}
	}
}

// requireNoCrash is for a start that may be refused, or find its member removed.
func requireNoCrash(m *cluster.Member) {
	if m.Exited() && !slices.Contains([]int{0, 1, 65}, m.ExitState().ExitCode()) {
		violation("%s has crashed: %v", m, m.ExitState())
	}
}

func (w *world) restart(members ...*cluster.Member) func() {
	return func() {
		for _, m := range members {
			check(m.Start())
		}
		w.traffic.burst(members...)
	}
}

func signal(number syscall.Signal, members ...*cluster.Member) {
	requireRunning(members...)
	for _, m := range members {
		// This fails only if the process has ended.
		_ = m.Process().Signal(number)
	}
}

func kill(w *world, m *cluster.Member, _ *rand.Rand) func() {
	requireRunning(m)
	m.Kill()
	return w.restart(m)
}

func killAll(w *world, _ *cluster.Member, _ *rand.Rand) func() {
	members := w.cluster.Members
	signal(syscall.SIGSTOP, members...)
	for _, m := range members {
		m.Kill()
	}
	return w.restart(members...)
}

func stop(w *world, m *cluster.Member, _ *rand.Rand) func() {
	requireRunning(m)
	stopped := make(chan error)
	go func() { stopped <- m.Terminate(stopLimit) }()
	return func() {
		if err := <-stopped; err != nil {
			violation("%v", err)
		} else if status := m.ExitState().Sys().(syscall.WaitStatus); status.Signal() != syscall.SIGTERM {
			violation("%s has not shut down cleanly: %v", m, m.ExitState())
		}
		w.restart(m)()
	}
}

func pause(_ *world, m *cluster.Member, _ *rand.Rand) func() {
	signal(syscall.SIGSTOP, m)
	return func() { signal(syscall.SIGCONT, m) }
}

func cutPower(w *world, m *cluster.Member, _ *rand.Rand) func() {
	return w.cutPowerOf(m)
}

func cutAllPower(w *world, _ *cluster.Member, _ *rand.Rand) func() {
	return w.cutPowerOf(w.cluster.Members...)
}

// cutPowerOf ends members so that their disks lose what is not synced, and no peer sees a connection close.
func (w *world) cutPowerOf(members ...*cluster.Member) func() {
	signal(syscall.SIGSTOP, members...)
	for _, m := range members {
		w.disks[w.host(m)].cutPower()
	}
	var reconnect []func()
	for _, m := range members {
		reconnect = append(reconnect, isolate(w, m, nil))
		m.Kill()
	}
	return func() {
		for i, m := range members {
			w.disks[w.host(m)].remount()
			reconnect[i]()
		}
		w.restart(members...)()
	}
}

// sides returns a member's host, and all the others.
func (w *world) sides(m *cluster.Member) (own, others []int) {
	return []int{w.host(m)}, w.network.peersOf(w.host(m))
}

func isolate(w *world, m *cluster.Member, _ *rand.Rand) func() {
	own, others := w.sides(m)
	return w.network.impairBoth(own, others, dropAll)
}

func cutOneWay(w *world, m *cluster.Member, random *rand.Rand) func() {
	from, to := w.sides(m)
	if random.IntN(2) == 0 {
		from, to = to, from
	}
	return w.network.impair(from, to, dropAll)
}

func cutLink(w *world, m *cluster.Member, random *rand.Rand) func() {
	return w.network.impairBoth([]int{w.host(m)}, []int{w.host(w.another(m, random))}, dropAll)
}

func losePackets(w *world, m *cluster.Member, random *rand.Rand) func() {
	own, others := w.sides(m)
	return w.network.impairBoth(own, others, fmt.Sprintf("%s loss %d%%", w.network.healthy(), pick(random, 5, 20, 50)))
}

// delayPackets also reorders them.
func delayPackets(w *world, m *cluster.Member, random *rand.Rand) func() {
	own, others := w.sides(m)
	delay := pick(random, 30, 200, 900)
	return w.network.impairBoth(own, others, fmt.Sprintf("delay %dms %dms", delay, delay/2))
}

// resetConnections ends a member's connections to its peers again and again, as a firewall that loses its state does.
// Its packets are delayed, so that requests are under way.
func resetConnections(w *world, m *cluster.Member, random *rand.Rand) func() {
	own, others := w.sides(m)
	restore := w.network.impairBoth(own, others, "delay 15ms")
	ctx, cancel := context.WithCancel(context.Background())
	var resets sync.WaitGroup
	resets.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(between(random, 50*time.Millisecond, 600*time.Millisecond)) {
			w.network.reset(w.host(m))
		}
	})
	return func() {
		cancel()
		resets.Wait()
		restore()
	}
}

func slowDisk(w *world, m *cluster.Member, random *rand.Rand) func() {
	disk := w.disks[w.host(m)]
	disk.setLatency(pick(random, 50*time.Millisecond, 300*time.Millisecond, 1500*time.Millisecond))
	return func() { disk.setLatency(disk.latency) }
}

// stepClock sets the time of day of all members, which share a kernel. It is set back in half of the cases.
func stepClock(_ *world, _ *cluster.Member, random *rand.Rand) func() {
	const day = 24 * time.Hour
	offset := pick[int64](random, -1, 1) * int64(pick(random, 3*time.Second, time.Hour, 3*day, 400*day))
	step := func(offset int64) {
		say("the clock jumps by %s", time.Duration(offset))
		now := unix.NsecToTimespec(time.Now().UnixNano() + offset)
		check(unix.ClockSettime(unix.CLOCK_REALTIME, &now))
	}
	step(offset)
	if random.IntN(2) == 0 {
		return func() {}
	}
	return func() { step(-offset) }
}

// moveLeader may fail beside another fault.
func moveLeader(w *world, _ *cluster.Member, random *rand.Rand) func() {
	members := w.leaderFirst()
	leader, successor := members[0], pick(random, members[1:]...)
	done := make(chan struct{})
	go func() {
		defer close(done)
		say("%s hands over to %s, with the error %v", leader, successor, leader.HandOver(successor, time.Second))
	}()
	return func() { <-done }
}

// shufflePriorities changes which of the threads run first, until their process ends. With one processor, the kernel
// would otherwise interleave them in much the same way each time.
func shufflePriorities(w *world, _ *cluster.Member, random *rand.Rand) func() {
	for _, m := range w.cluster.Members {
		if m.Exited() {
			continue
		}
		// The process and its threads may end meanwhile.
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", m.Process().Pid))
		for _, thread := range threads {
			priority := unix.SchedAttr{
				Policy: pick[uint32](random, unix.SCHED_NORMAL, unix.SCHED_BATCH),
				Nice:   random.Int32N(30) - 15,
			}
			_ = unix.SchedSetAttr(must(strconv.Atoi(thread.Name())), &priority, 0)
		}
	}
	return func() {}
}

func (w *world) another(m *cluster.Member, random *rand.Rand) *cluster.Member {
	for {
		if other := pick(random, w.cluster.Members...); other != m {
			return other
		}
	}
}
