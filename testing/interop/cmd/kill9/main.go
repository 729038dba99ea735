// Command kill9 kills members of a loaded cluster without warning and counts what was promised and is gone.
//
//	kill9 --server PATH [--members 3] [--rounds 5] [--victim leader|all|random] [--change-members] [--rate N]
//	      [--gap DURATION] [--call DURATION]
//
// Writers put new keys all the time or --rate a second, one in ten as a transaction of two. What a server acknowledges is noted with its revision.
// Watchers follow from the first revision, each through its own client, over every reconnect. Each round sends SIGKILL to the
// victims, starts them again, and waits until all members answer linearizable reads. With --change-members the kill comes while
// a member joins, is replaced or is removed, and who was removed has to stop by itself. After the rounds, and once more after a
// kill of all members:
//
//   - every acknowledged key is there, at every member, with the revision that was acknowledged,
//   - every watcher has seen each revision there is once, in order, and nothing else,
//   - all members give the same hash.
//
// With --gap, half of the kills have to leave no longer gap than that between two acknowledgements; with --call, no writer may
// wait longer than that for any call.
//
// It prints one line and exits 1 when any of this does not hold.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"dolmen.invalid/interop/internal/cluster"
	"dolmen.invalid/interop/internal/ledger"
)

type options struct {
	rounds, writers, watchers int
	victim                    string
	change                    bool
	rate                      int
	pause, down, patience     time.Duration
	gap, call                 time.Duration
}

func main() {
	server := flag.String("server", "", "server binary")
	members := flag.Int("members", 3, "members of the cluster")
	extra := flag.String("flags", "", "more flags for the server, separated by spaces")
	seed := flag.Int64("seed", 1, "seed for the choice of victims")
	keep := flag.String("dir", "", "directory for data and logs, kept; a temporary one otherwise")
	var o options
	flag.IntVar(&o.rounds, "rounds", 5, "kills")
	flag.StringVar(&o.victim, "victim", "leader", "leader, all, or random")
	flag.BoolVar(&o.change, "change-members", false, "add, promote, replace and remove members meanwhile")
	flag.IntVar(&o.writers, "writers", 8, "clients that write")
	flag.IntVar(&o.rate, "rate", 0, "writes a second, all clients together; 0: as many as they can")
	flag.DurationVar(&o.gap, "gap", 0, "bar for the median of the gaps between acknowledgements; 0: none")
	flag.DurationVar(&o.call, "call", 0, "bar for the slowest call of a writer; 0: none")
	flag.IntVar(&o.watchers, "watchers", 4, "clients that watch")
	flag.DurationVar(&o.pause, "pause", 1500*time.Millisecond, "load before each kill")
	flag.DurationVar(&o.down, "down", 500*time.Millisecond, "how long victims stay down")
	flag.DurationVar(&o.patience, "patience", 30*time.Second, "longest time to get ready again")
	flag.Parse()
	if *server == "" || o.victim != "leader" && o.victim != "all" && o.victim != "random" {
		flag.Usage()
		os.Exit(2)
	}
	if err := run(*server, *members, strings.Fields(*extra), *seed, *keep, o); err != nil {
		fmt.Fprintln(os.Stderr, "kill9:", err)
		os.Exit(1)
	}
}

func run(server string, members int, flags []string, seed int64, dir string, o options) error {
	config := cluster.Config{Binary: server, Members: members, Dir: dir, Flags: flags}
	if o.change {
		config.Spares = 2
	}
	c, err := cluster.Run(config, o.patience)
	if err != nil {
		return err
	}
	defer c.Stop()

	h := ledger.New()
	load, stopLoad := context.WithCancel(context.Background())
	defer stopLoad()
	watching, stopWatching := context.WithCancel(context.Background())
	defer stopWatching()
	var watchers []*ledger.Watcher
	for i := range o.watchers {
		// Each begins at another member.
		first := i % len(c.Members)
		client, err := cluster.Dial(append(c.Endpoints()[first:], c.Endpoints()[:first]...)...)
		if err != nil {
			return err
		}
		defer client.Close()
		watchers = append(watchers, ledger.Watch(watching, client, i, o.change))
	}
	var writing sync.WaitGroup
	for i := range o.writers {
		writing.Add(1)
		go func() {
			defer writing.Done()
			write(load, h, c.Endpoints(), i, o)
		}()
	}

	random := rand.New(rand.NewSource(seed))
	var gaps []time.Duration
	var slowestReady time.Duration
	for i := range o.rounds {
		time.Sleep(o.pause)
		kill := killOnce
		if o.change {
			kill = killDuringChange
		}
		took, err := kill(c, h, random, o)
		if err != nil {
			return fmt.Errorf("round %d: %w", i+1, err)
		}
		gaps, slowestReady = append(gaps, took.gap), max(slowestReady, took.ready)
	}
	time.Sleep(o.pause)
	stopLoad()
	writing.Wait()

	faults := h.Verify(c, watchers, o.patience)
	for _, m := range c.Members {
		m.Kill()
	}
	if _, err := timeReady(c.Start, o.patience); err != nil {
		return fmt.Errorf("after the last kill: %w", err)
	}
	for _, fault := range h.Verify(c, watchers, o.patience) {
		faults = append(faults, "after the last kill: "+fault)
	}
	for i, fault := range faults {
		if i == 20 {
			fmt.Printf("and %d more\n", len(faults)-i)
			break
		}
		fmt.Println(fault)
	}
	slices.Sort(gaps)
	median, worst := gaps[len(gaps)/2], gaps[len(gaps)-1]
	acknowledged, unknown := h.Counts()
	fmt.Printf("kill9: %d members, %d kills of %s, %d acknowledged, %d unknown, %d events to each of %d watchers, %d faults; "+
		"gap between acknowledgements p50 %d ms, longest %d ms; slowest call %d ms; all ready within %.2f s of the restart\n",
		members, o.rounds, o.victim, acknowledged, unknown, watchers0(watchers), len(watchers), len(faults),
		median.Milliseconds(), worst.Milliseconds(), h.Slowest().Milliseconds(), slowestReady.Seconds())
	if acknowledged == 0 {
		return errors.New("nothing was acknowledged at all")
	}
	if len(faults) > 0 {
		return errors.New("promises were broken")
	}
	if o.gap > 0 && median > o.gap || o.call > 0 && h.Slowest() > o.call {
		return errors.New("writers waited too long")
	}
	return nil
}

func watchers0(watchers []*ledger.Watcher) int {
	if len(watchers) == 0 {
		return 0
	}
	return watchers[0].Count()
}

// timeReady runs something that ends when the cluster is ready, and says how long it took.
func timeReady(what func(context.Context) error, patience time.Duration) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	started := time.Now()
	err := what(ctx)
	return time.Since(started), err
}

// round is what a kill cost: the longest time between two acknowledged writes, and how long after the restart all members were
// ready.
type round struct {
	gap, ready time.Duration
}

func killOnce(c *cluster.Cluster, h *ledger.Ledger, random *rand.Rand, o options) (round, error) {
	killed := time.Now()
	if err := restart(victims(c, o.victim, random), o.down); err != nil {
		return round{}, err
	}
	return settle(c, h, killed, o)
}

// restart kills those of the victims that run, and starts them again.
func restart(victims []*cluster.Member, down time.Duration) error {
	var killed []*cluster.Member
	for _, m := range victims {
		if !m.Exited() {
			m.Kill()
			killed = append(killed, m)
		}
	}
	time.Sleep(down)
	for _, m := range killed {
		if err := m.Start(); err != nil {
			return err
		}
	}
	return nil
}

// settle waits until all members are ready and a write was acknowledged after that.
func settle(c *cluster.Cluster, h *ledger.Ledger, killed time.Time, o options) (round, error) {
	ready, err := timeReady(c.WaitReady, o.patience)
	if err != nil {
		return round{}, err
	}
	isReady := time.Now()
	deadline := isReady.Add(o.patience)
	for {
		if next, ok := h.FirstAfter(isReady); ok {
			return round{h.Gap(killed, next), ready}, nil
		}
		if time.Now().After(deadline) {
			return round{}, errors.New("ready, but no write is acknowledged")
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func victims(c *cluster.Cluster, kind string, random *rand.Rand) []*cluster.Member {
	switch kind {
	case "all":
		return c.Members
	case "random":
		return []*cluster.Member{c.Members[random.Intn(len(c.Members))]}
	}
	for _, m := range c.Members {
		if m.Leads() {
			return []*cluster.Member{m}
		}
	}
	return c.Members[:1]
}

// write puts new keys until the context ends. A key whose answer is an error is never tried again: it may be stored or not.
func write(ctx context.Context, h *ledger.Ledger, endpoints []string, writer int, o options) {
	client, err := cluster.Dial(endpoints...)
	if err != nil {
		h.Fault(fmt.Sprintf("writer %d: %v", writer, err))
		return
	}
	defer client.Close()
	last := int64(0)
	var due <-chan time.Time
	if o.rate > 0 {
		ticker := time.NewTicker(time.Second * time.Duration(o.writers) / time.Duration(o.rate))
		defer ticker.Stop()
		due = ticker.C
	}
	for n := 0; ctx.Err() == nil; n++ {
		if due != nil {
			<-due
		}
		key := fmt.Sprintf("%s%d/%08d", ledger.Prefix, writer, n)
		value := strings.Repeat("v", 100)
		attempt, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		var revision int64
		began := time.Now()
		keys := []string{key}
		if n%10 == 9 {
			keys = []string{key + "/a", key + "/b"}
			var response *clientv3.TxnResponse
			response, err = client.Txn(attempt).Then(clientv3.OpPut(keys[0], value), clientv3.OpPut(keys[1], value)).Commit()
			if err == nil {
				revision = response.Header.Revision
			}
		} else {
			var response *clientv3.PutResponse
			response, err = client.Put(attempt, key, value)
			if err == nil {
				revision = response.Header.Revision
			}
		}
		h.Took(time.Since(began))
		cancel()
		if err != nil {
			h.Unknown()
			time.Sleep(20 * time.Millisecond)
			continue
		}
		if revision <= last {
			h.Fault(fmt.Sprintf("writer %d: revision %d was acknowledged after revision %d", writer, revision, last))
		}
		last = revision
		h.Acknowledged(keys, revision)
	}
}
