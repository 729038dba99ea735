// Command rolling restarts the members of a loaded cluster in turn, as an upgrade does, and counts what a client notices.
//
//	rolling --server PATH [--from PATH] [--restarts 10] [--puts 200] [--watches 50] [--leases 50] [--median 100ms] [--worst 250ms]
//
// One client with one balancer over all endpoints puts new keys at a steady rate, whatever becomes of the ones before, and
// watches, and keeps leases alive. Each restart is a SIGTERM, a new start once the process has ended, and a pause once the
// member answers linearizable reads again. None of this may show:
//
//   - no call ends with an error, and what was acknowledged is there, at every member,
//   - every watch has seen each revision there is once, in order, and nothing else,
//   - every lease is alive, and its keepalives have never ended,
//   - when told so, the time without an acknowledged write stays below the bars.
//
// With --from the members begin as that server, and each is the other one from its first restart on. Puts that fail while an old
// server is still a member are counted, and not held against the new one; what was acknowledged, and every event, has to be there.
//
// If the old server is Dolmen, three more restarts take the upgrade back, on the data that the new server has written.
//
// If the old server is etcd, leadership is moved away from it before it stops, as the migration guide says. Otherwise etcd closes
// its streams and starts an election at the same moment, and watches that require a leader are refused when they reconnect.
//
// It prints a line for each restart and one in the end, and exits 1 when any of this does not hold.
package main

import (
	"context"
	"debug/buildinfo"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"dolmen.invalid/interop/internal/cluster"
	"dolmen.invalid/interop/internal/ledger"
)

const (
	members = 3
	// The client shares a stream between watches with the same metadata.
	watchStreams = 10
	leaseTTL     = 10
	callTimeout  = 5 * time.Second
	patience     = 30 * time.Second
)

type options struct {
	// upgrade is the server that members become, if they begin as another.
	upgrade string
	// rollback is the server that they become again at the end, if any.
	rollback string
	// fromEtcd says that they begin as etcd.
	fromEtcd                        bool
	restarts, puts, watches, leases int
	settle, median, worst           time.Duration
}

func main() {
	server := flag.String("server", "", "server binary")
	from := flag.String("from", "", "server binary that the members begin with; the same if empty")
	extra := flag.String("flags", "", "more flags for the server, separated by spaces")
	keep := flag.String("dir", "", "directory for data and logs, kept; a temporary one otherwise")
	var o options
	flag.IntVar(&o.restarts, "restarts", 10, "restarts, of the members in turn")
	flag.IntVar(&o.puts, "puts", 200, "puts a second")
	flag.IntVar(&o.watches, "watches", 50, "watches of everything that is put")
	flag.IntVar(&o.leases, "leases", 50, "leases kept alive")
	flag.DurationVar(&o.settle, "settle", 4*time.Second, "between a member's start and the next one's stop; the client reconnects in that time")
	flag.DurationVar(&o.median, "median", 0, "longest time without a write, in the median of the restarts; 0 for any")
	flag.DurationVar(&o.worst, "worst", 0, "the same, in the worst of them")
	flag.Parse()
	if *server == "" || o.restarts < 1 || o.puts < 1 {
		flag.Usage()
		os.Exit(2)
	}
	first := *server
	if *from != "" {
		first, o.upgrade = *from, *server
		// Only a Go program has build information.
		_, err := buildinfo.ReadFile(*from)
		o.fromEtcd = err == nil
		if !o.fromEtcd {
			o.rollback = *from
		}
	}
	if err := run(first, strings.Fields(*extra), *keep, o); err != nil {
		fmt.Fprintln(os.Stderr, "rolling:", err)
		os.Exit(1)
	}
}

func run(server string, flags []string, dir string, o options) error {
	c, err := cluster.Run(cluster.Config{Binary: server, Members: members, Dir: dir, Flags: flags}, patience)
	if err != nil {
		return err
	}
	defer c.Stop()

	client, err := cluster.Dial(c.Endpoints()...)
	if err != nil {
		return err
	}
	defer client.Close()
	l := ledger.New()
	load, stopLoad := context.WithCancel(context.Background())
	defer stopLoad()
	watching, stopWatching := context.WithCancel(context.Background())
	defer stopWatching()
	var watchers []*ledger.Watcher
	for i := range o.watches {
		ctx := metadata.AppendToOutgoingContext(watching, "stream", fmt.Sprint(i%watchStreams))
		if i%2 == 0 {
			// As the API server of Kubernetes does.
			ctx = clientv3.WithRequireLeader(ctx)
		}
		watchers = append(watchers, ledger.Watch(ctx, client, i, false))
	}
	leases, err := keepLeases(load, client, l, o.leases)
	if err != nil {
		return err
	}
	var hasOldMember atomic.Bool
	hasOldMember.Store(o.upgrade != "")
	var writing sync.WaitGroup
	writing.Go(func() { write(load, client, l, o.puts, &hasOldMember) })

	time.Sleep(o.settle)
	var gaps []time.Duration
	servers := slices.Repeat([]string{o.upgrade}, o.restarts)
	if o.rollback != "" {
		servers = append(servers, slices.Repeat([]string{o.rollback}, members)...)
	}
	for i, next := range servers {
		if i < members && o.fromEtcd {
			if err := c.Members[i].HandOver(c.Members[(i+members-1)%members], patience); err != nil {
				return fmt.Errorf("moving leadership before restart %d: %w", i+1, err)
			}
		}
		if i == members {
			hasOldMember.Store(false)
		}
		if i == o.restarts {
			fmt.Println("rolling back to", next)
			hasOldMember.Store(true)
		}
		gap, err := restart(c.Members[i%members], next, l, o)
		if err != nil {
			return fmt.Errorf("restart %d: %w", i+1, err)
		}
		gaps = append(gaps, gap)
	}
	checkLeases(client, l, leases)
	stopLoad()
	writing.Wait()

	faults := l.Verify(c, watchers, patience)
	for _, fault := range faults[:min(20, len(faults))] {
		fmt.Println(fault)
	}
	slices.Sort(gaps)
	median, worst := gaps[len(gaps)/2], gaps[len(gaps)-1]
	acknowledged, failed := l.Counts()
	fmt.Printf("rolling: %d restarts, %d puts, %d failed, %d watches, %d leases, %d faults; longest time without a write: median %d ms, worst %d ms\n",
		len(gaps), acknowledged, failed, len(watchers), len(leases), len(faults), median.Milliseconds(), worst.Milliseconds())
	switch {
	case acknowledged == 0:
		return errors.New("nothing was acknowledged at all")
	case len(faults) > 0:
		return errors.New("the client noticed")
	case o.median > 0 && median > o.median || o.worst > 0 && worst > o.worst:
		return errors.New("writes were held up for too long")
	}
	return nil
}

// restart stops a member and starts it again, and returns the longest time without a write from the one to the end of the
// pause that follows the other. The member becomes the given server, unless that is empty.
func restart(m *cluster.Member, server string, l *ledger.Ledger, o options) (time.Duration, error) {
	_, before := l.Counts()
	leader := m.Leads()
	begin := time.Now()
	if err := m.Terminate(patience); err != nil {
		return 0, err
	}
	stopped := time.Now()
	if server != "" {
		if err := m.Install(server); err != nil {
			return 0, err
		}
	}
	if err := m.Start(); err != nil {
		return 0, err
	}
	ready, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := m.WaitReady(ready); err != nil {
		return 0, err
	}
	started := time.Now()
	time.Sleep(o.settle)
	gap := l.Gap(begin, time.Now())
	_, after := l.Counts()
	fmt.Printf("%s: led: %v, stopped in %d ms, ready in %d ms, %d ms without a write, %d puts failed\n", m.Client, leader,
		stopped.Sub(begin).Milliseconds(), started.Sub(stopped).Milliseconds(), gap.Milliseconds(), after-before)
	return gap, nil
}

// write puts new keys at a steady rate, each in a call of its own, until the context ends. A call that fails is a fault, unless
// it began while there was an old member.
func write(ctx context.Context, client *clientv3.Client, l *ledger.Ledger, rate int, hasOldMember *atomic.Bool) {
	var calls sync.WaitGroup
	defer calls.Wait()
	ticks := time.NewTicker(time.Second / time.Duration(rate))
	defer ticks.Stop()
	for n := 0; ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
		}
		mayFail := hasOldMember.Load()
		calls.Go(func() {
			attempt, cancel := context.WithTimeout(context.Background(), callTimeout)
			defer cancel()
			key := fmt.Sprintf("%s/%08d", ledger.Prefix, n)
			response, err := client.Put(attempt, key, "value")
			if err != nil {
				l.Unknown()
				if mayFail {
					return
				}
				l.Fault(fmt.Sprintf("put of %s: %v", key, err))
				return
			}
			l.Acknowledged([]string{key}, response.Header.Revision)
		})
	}
}

// keepLeases grants leases and has the client keep them alive until the context ends.
func keepLeases(ctx context.Context, client *clientv3.Client, l *ledger.Ledger, count int) ([]clientv3.LeaseID, error) {
	var leases []clientv3.LeaseID
	for range count {
		lease, err := client.Grant(ctx, leaseTTL)
		if err != nil {
			return nil, err
		}
		answers, err := client.KeepAlive(ctx, lease.ID)
		if err != nil {
			return nil, err
		}
		go func() {
			for range answers {
			}
			if ctx.Err() == nil {
				l.Fault(fmt.Sprintf("lease %x: its keepalives ended", lease.ID))
			}
		}()
		leases = append(leases, lease.ID)
	}
	return leases, nil
}

func checkLeases(client *clientv3.Client, l *ledger.Ledger, leases []clientv3.LeaseID) {
	for _, id := range leases {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		left, err := client.TimeToLive(ctx, id)
		cancel()
		if err != nil || left.TTL <= 0 {
			l.Fault(fmt.Sprintf("lease %x: %v, %v", id, left, err))
		}
	}
}
