package main

import (
	"context"
	"net"
	"sync"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"dolmen.invalid/interop/internal/cluster"
)

// Each request costs the host time, and waiting costs none. So most requests come in bursts: as a fault begins or ends,
// and as a member starts.
const (
	// quietRate is for all lasting clients together, and burstRate for each member.
	quietRate     = 6
	burstRate     = 40
	burstDuration = 400 * time.Millisecond
	// burstLead is the most by which a burst precedes its fault.
	burstLead = burstDuration / 2
)

// clients sends the traffic of etcd's robustness suite, and records it for that suite's checks.
type clients struct {
	set  *client.ClientSet
	kind traffic.Traffic
	// shared is what all loops of requests have in common.
	shared   traffic.RunTrafficLoopParam
	ctx      context.Context
	cancel   context.CancelFunc
	requests sync.WaitGroup
	// followers has a watch of all keys for each endpoint.
	followers   map[string]*follower
	stopWatches context.CancelFunc
}

var kinds = map[string]traffic.Traffic{"etcd": traffic.EtcdPutDeleteLease, "kubernetes": traffic.Kubernetes}

func startClients(setting setting, endpoints []string) *clients {
	traffic.RequestTimeout = setting.Timeout
	c := &clients{
		set:       client.NewSet(identity.NewIDProvider(), started),
		kind:      kinds[setting.Traffic],
		followers: map[string]*follower{},
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.shared = traffic.RunTrafficLoopParam{
		QPSLimiter:                         rate.NewLimiter(quietRate, 1),
		IDs:                                c.set.IdentityProvider(),
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(2),
		KeyStore:                           traffic.NewKeyStore(10, "key"),
		Storage:                            traffic.NewKubernetesStorage(),
	}
	check(traffic.CheckEmptyDatabaseAtStart(c.ctx, zap.NewNop(), endpoints, c.set))

	var watches context.Context
	watches, c.stopWatches = context.WithCancel(context.Background())
	for _, endpoint := range endpoints {
		c.followers[endpoint] = follow(watches, c.connect(endpoint))
		c.requests.Go(func() { c.kind.RunKeyValueLoop(c.ctx, c.connect(endpoint), c.shared) })
	}
	c.requests.Go(func() { c.kind.RunKeyValueLoop(c.ctx, c.connect(endpoints...), c.shared) })
	c.requests.Go(func() {
		c.kind.RunWatchLoop(c.ctx, c.connect(endpoints...), traffic.RunWatchLoopParam{
			Config:     traffic.Watch{RevisionOffsetRange: traffic.Range{Min: -20, Max: 10}},
			QPSLimiter: c.shared.QPSLimiter,
			KeyStore:   c.shared.KeyStore,
			Storage:    c.shared.Storage,
			Logger:     zap.NewNop(),
		})
	})
	// Two, because one host may be the spare for the rest of the run.
	for i, period := range []time.Duration{5 * time.Second, 7 * time.Second} {
		compactions := traffic.RunCompactLoopParam{Period: period}
		c.requests.Go(func() { c.kind.RunCompactLoop(c.ctx, c.connect(endpoints[i]), compactions) })
	}
	return c
}

func (c *clients) connect(endpoints ...string) *client.RecordingClient {
	// With a single endpoint, the client returns a learner's refusal at once, and the loops would repeat it without a pause.
	if len(endpoints) == 1 {
		endpoints = append(endpoints, endpoints[0])
	}
	return must(c.set.NewClient(endpoints))
}

// burst gives each member a new client, from its first answer on. The lasting clients would miss the first seconds of a
// member that starts, because they wait ever longer between their attempts to connect.
func (c *clients) burst(members ...*cluster.Member) {
	for _, m := range members {
		c.requests.Go(func() {
			if !c.awaitPort(m) {
				return
			}
			recorder := c.connect(m.Client)
			defer recorder.Close()
			ctx, cancel := context.WithTimeout(c.ctx, serveLimit)
			defer cancel()
			if _, err := recorder.Get(ctx, "probe"); err != nil {
				return
			}
			finish := make(chan struct{})
			time.AfterFunc(burstDuration, func() { close(finish) })
			quick := c.shared
			quick.QPSLimiter, quick.Finish = rate.NewLimiter(burstRate, 2), finish
			c.kind.RunKeyValueLoop(ctx, recorder, quick)
		})
	}
}

func (c *clients) awaitPort(m *cluster.Member) bool {
	for ; !m.Exited() && c.ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		if connection, err := net.Dial("tcp", m.Client); err == nil {
			connection.Close()
			return true
		}
	}
	return false
}

func (c *clients) stopRequests() {
	c.cancel()
	c.requests.Wait()
}

// awaitWatches makes the last write, which each member's watch must deliver.
func (c *clients) awaitWatches(members []*cluster.Member) {
	// A client that has failed to connect for long waits up to two minutes before its next attempt.
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute+recoveryLimit)
	defer cancel()
	last, err := c.connect(members[0].Client).Put(ctx, "last", "write")
	if err != nil {
		violation("the last write has failed: %v", err)
		return
	}
	for _, m := range members {
		if seen := c.followers[m.Client].await(ctx, last.Header.Revision); seen < last.Header.Revision {
			violation("the watch of %s stays at revision %d of %d", m, seen, last.Header.Revision)
		}
	}
}

func (c *clients) close() []report.ClientReport {
	c.stopWatches()
	return c.set.Reports()
}
