package main

import (
	"context"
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

// Each request costs the host time, and waiting costs none. So most requests come just as a fault begins or ends.
const (
	quietRate     = 10
	burstRate     = 200
	burstDuration = 400 * time.Millisecond
	// burstLead is the most by which a burst precedes its fault.
	burstLead = burstDuration / 2
)

// clients sends the traffic of etcd's robustness suite, and records it for that suite's checks.
type clients struct {
	set      *client.ClientSet
	limiter  *rate.Limiter
	requests sync.WaitGroup
	cancel   context.CancelFunc
	// followers has a watch of all keys for each endpoint.
	followers   map[string]*follower
	stopWatches context.CancelFunc
}

func startClients(setting setting, endpoints []string) *clients {
	kind := map[string]traffic.Traffic{"etcd": traffic.EtcdPutDeleteLease, "kubernetes": traffic.Kubernetes}[setting.Traffic]
	traffic.RequestTimeout = setting.Timeout
	c := &clients{
		set:       client.NewSet(identity.NewIDProvider(), started),
		limiter:   rate.NewLimiter(quietRate, 1),
		followers: map[string]*follower{},
	}
	var ctx, watches context.Context
	ctx, c.cancel = context.WithCancel(context.Background())
	watches, c.stopWatches = context.WithCancel(context.Background())
	check(traffic.CheckEmptyDatabaseAtStart(ctx, zap.NewNop(), endpoints, c.set))

	for _, endpoint := range endpoints {
		c.followers[endpoint] = follow(watches, c.connect(endpoint))
	}

	keys, storage := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	requests := traffic.RunTrafficLoopParam{
		QPSLimiter:                         c.limiter,
		IDs:                                c.set.IdentityProvider(),
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(2),
		KeyStore:                           keys,
		Storage:                            storage,
	}
	for _, endpoint := range endpoints {
		c.requests.Go(func() { kind.RunKeyValueLoop(ctx, c.connect(endpoint), requests) })
	}
	for range 2 {
		c.requests.Go(func() { kind.RunKeyValueLoop(ctx, c.connect(endpoints...), requests) })
	}
	c.requests.Go(func() {
		kind.RunWatchLoop(ctx, c.connect(endpoints...), traffic.RunWatchLoopParam{
			Config:     traffic.Watch{RevisionOffsetRange: traffic.Range{Min: -20, Max: 10}},
			QPSLimiter: c.limiter,
			KeyStore:   keys,
			Storage:    storage,
			Logger:     zap.NewNop(),
		})
	})
	c.requests.Go(func() {
		kind.RunCompactLoop(ctx, c.connect(endpoints...), traffic.RunCompactLoopParam{Period: 3 * time.Second})
	})
	return c
}

func (c *clients) connect(endpoints ...string) *client.RecordingClient {
	// With a single endpoint, the client returns a learner's refusal at once, and the loops would repeat it without a pause.
	if len(endpoints) == 1 {
		endpoints = append(endpoints, endpoints[0])
	}
	return must(c.set.NewClient(endpoints))
}

func (c *clients) burst() {
	c.limiter.SetLimit(burstRate)
	time.AfterFunc(burstDuration, func() { c.limiter.SetLimit(quietRate) })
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
