// Package ledger notes what servers promise to writers and tell watchers, and compares it with what they hold in the end.
//
// Writers put keys below Prefix, each once, and nothing is deleted.
package ledger

import (
	"context"
	"fmt"
	"sort"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"dolmen.invalid/interop/internal/cluster"
)

// Prefix of every key that is accounted for.
const Prefix = "w"

// Ledger is what servers promised.
type Ledger struct {
	mu        sync.Mutex
	revisions map[string]int64
	doubtful  int
	faults    []string
	// times of acknowledgements, ascending.
	times []time.Time
	// slowest call, answered or not.
	slowest time.Duration
}

// New returns an empty one.
func New() *Ledger { return &Ledger{revisions: map[string]int64{}} }

// Acknowledged notes that a write of these keys was answered.
func (l *Ledger) Acknowledged(keys []string, revision int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, key := range keys {
		l.revisions[key] = revision
	}
	l.times = append(l.times, time.Now())
}

// Unknown notes a write that ended with an error: it may be stored or not.
func (l *Ledger) Unknown() {
	l.mu.Lock()
	l.doubtful++
	l.mu.Unlock()
}

// Took notes how long a writer waited for a call, whatever came of it.
func (l *Ledger) Took(call time.Duration) {
	l.mu.Lock()
	l.slowest = max(l.slowest, call)
	l.mu.Unlock()
}

// Slowest is the longest that a writer waited for a call.
func (l *Ledger) Slowest() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slowest
}

// Fault notes something that should not have happened.
func (l *Ledger) Fault(text string) {
	l.mu.Lock()
	l.faults = append(l.faults, text)
	l.mu.Unlock()
}

// Counts tells how many writes were acknowledged, and of how many nobody knows.
func (l *Ledger) Counts() (acknowledged, unknown int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.times), l.doubtful
}

// FirstAfter is when the first write after a moment was acknowledged.
func (l *Ledger) FirstAfter(moment time.Time) (time.Time, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := sort.Search(len(l.times), func(i int) bool { return l.times[i].After(moment) })
	if i == len(l.times) {
		return time.Time{}, false
	}
	return l.times[i], true
}

// Gap is the longest time within a span in which no write was acknowledged.
func (l *Ledger) Gap(from, to time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	var gap time.Duration
	last := from
	for _, at := range l.times[sort.Search(len(l.times), func(i int) bool { return l.times[i].After(from) }):] {
		if at.After(to) {
			break
		}
		gap, last = max(gap, at.Sub(last)), at
	}
	return max(gap, to.Sub(last))
}

// event is what a watcher saw: one put.
type event struct {
	revision int64
	key      string
}

// Watcher notes all it is told.
type Watcher struct {
	name   string
	mu     sync.Mutex
	events []event
	faults []string
}

// Watch follows all keys from the first revision on, until the context ends.
//
// A learner refuses a watch, in etcd too, and the client does not retry that. If learners may appear at the client's
// endpoints, such a watch is started again after its last event.
func Watch(ctx context.Context, client *clientv3.Client, number int, learners bool) *Watcher {
	w := &Watcher{name: fmt.Sprintf("watcher %d", number)}
	next := int64(1)
	open := func() clientv3.WatchChan {
		return client.Watch(ctx, Prefix, clientv3.WithPrefix(), clientv3.WithRev(next))
	}
	// Before the caller's first write, which must arrive live and not as history.
	channel := open()
	go func() {
		for {
			refused := false
			for response := range channel {
				if learners && rpctypes.ErrorDesc(response.Err()) == rpctypes.ErrorDesc(rpctypes.ErrGRPCNotSupportedForLearner) {
					refused = true
					continue
				}
				w.take(response)
				if count := len(response.Events); count > 0 {
					next = response.Events[count-1].Kv.ModRevision + 1
				}
			}
			if !refused || ctx.Err() != nil {
				break
			}
			time.Sleep(20 * time.Millisecond)
			channel = open()
		}
		if ctx.Err() == nil {
			w.fault("the watch ended by itself")
		}
	}()
	return w
}

func (w *Watcher) take(response clientv3.WatchResponse) {
	if err := response.Err(); err != nil {
		w.fault(err.Error())
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range response.Events {
		w.events = append(w.events, event{e.Kv.ModRevision, string(e.Kv.Key)})
		if e.Type != clientv3.EventTypePut {
			w.faults = append(w.faults, fmt.Sprintf("%s: a delete of %s that nobody asked for", w.name, e.Kv.Key))
		}
	}
}

func (w *Watcher) fault(text string) {
	w.mu.Lock()
	w.faults = append(w.faults, w.name+": "+text)
	w.mu.Unlock()
}

// Count is how many events it was told.
func (w *Watcher) Count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.events)
}

// compare waits until the watcher has seen the last revision, then asks for exactly the events there are.
func (w *Watcher) compare(want []event, deadline time.Time) []string {
	for w.Count() < len(want) && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	faults := append([]string{}, w.faults...)
	if len(w.events) != len(want) {
		faults = append(faults, fmt.Sprintf("%s: %d events of %d", w.name, len(w.events), len(want)))
	}
	for i := range min(len(want), len(w.events)) {
		if w.events[i] != want[i] {
			faults = append(faults, fmt.Sprintf("%s: event %d is %v, should be %v", w.name, i, w.events[i], want[i]))
			break
		}
	}
	return faults
}

// Verify compares what is stored with what was promised and seen. Nothing writes meanwhile.
func (l *Ledger) Verify(c *cluster.Cluster, watchers []*Watcher, patience time.Duration) []string {
	l.mu.Lock()
	faults := append([]string{}, l.faults...)
	l.mu.Unlock()
	var stored []event
	var hash uint32
	var revision int64
	for i, m := range c.Members {
		found, at, sum, err := read(m, patience)
		if err != nil {
			faults = append(faults, fmt.Sprintf("member %d: %v", i, err))
			continue
		}
		faults = append(faults, l.lost(found, i)...)
		if stored == nil {
			stored, hash, revision = found, sum, at
			continue
		}
		if len(found) != len(stored) {
			faults = append(faults, fmt.Sprintf("member %d has %d keys, member 0 has %d", i, len(found), len(stored)))
		}
		if sum != hash || at != revision {
			faults = append(faults, fmt.Sprintf("member %d has hash %d at revision %d, member 0 has %d at %d", i, sum, at, hash, revision))
		}
	}
	deadline := time.Now().Add(patience)
	for _, w := range watchers {
		faults = append(faults, w.compare(stored, deadline)...)
	}
	return faults
}

// read returns all keys in the order they were written, the revision, and the hash of the member at that revision.
func read(m *cluster.Member, patience time.Duration) ([]event, int64, uint32, error) {
	client, err := cluster.Dial(m.Client)
	if err != nil {
		return nil, 0, 0, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	response, err := client.Get(ctx, Prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, 0, 0, fmt.Errorf("get: %w", err)
	}
	found := make([]event, 0, len(response.Kvs))
	for _, kv := range response.Kvs {
		found = append(found, event{kv.ModRevision, string(kv.Key)})
	}
	// Keys of one transaction were put in the order of their names, and Kvs come in that order.
	sort.SliceStable(found, func(i, j int) bool { return found[i].revision < found[j].revision })
	hash, err := client.HashKV(ctx, m.Client, response.Header.Revision)
	if err != nil {
		return nil, 0, 0, fmt.Errorf("hash: %w", err)
	}
	return found, response.Header.Revision, hash.Hash, nil
}

// lost lists promises that a member does not keep.
func (l *Ledger) lost(found []event, member int) []string {
	stored := map[string]int64{}
	for _, e := range found {
		stored[e.key] = e.revision
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var faults []string
	for key, revision := range l.revisions {
		switch at, there := stored[key]; {
		case !there:
			faults = append(faults, fmt.Sprintf("member %d lost %s, acknowledged at revision %d", member, key, revision))
		case at != revision:
			faults = append(faults, fmt.Sprintf("member %d has %s at revision %d, acknowledged at %d", member, key, at, revision))
		}
	}
	sort.Strings(faults)
	return faults
}
