package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"

	"dolmen.invalid/interop/internal/cluster"
)

// The leases here are short and have no keys, because the model of etcd's suite knows no expiry.
const (
	shortestTTL = 2
	longestTTL  = 4
	// expiryLimit adds the two election timeouts that a new leader grants, and time for the revoke.
	expiryLimit = (longestTTL + 2 + 2) * time.Second
)

// leaseClients grant, renew, read and revoke leases, each call at another member.
type leaseClients struct {
	endpoints []string
	clients   map[string]*clientv3.Client
	cancel    context.CancelFunc
	running   sync.WaitGroup
}

func startLeaseClients(seed uint64, endpoints []string) *leaseClients {
	ctx, cancel := context.WithCancel(context.Background())
	l := &leaseClients{endpoints: endpoints, clients: map[string]*clientv3.Client{}, cancel: cancel}
	for _, endpoint := range endpoints {
		l.clients[endpoint] = must(cluster.Dial(endpoint))
	}
	for number := range uint64(2) {
		random := rand.New(rand.NewPCG(seed, number))
		l.running.Go(func() {
			for ctx.Err() == nil {
				l.hold(ctx, random)
				time.Sleep(between(random, 0, 500*time.Millisecond))
			}
		})
	}
	return l
}

// call gives one request a member and a timeout.
func (l *leaseClients) call(
	ctx context.Context, random *rand.Rand, request func(context.Context, *clientv3.Client) error,
) (endpoint string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 700*time.Millisecond)
	defer cancel()
	endpoint = pick(random, l.endpoints...)
	return endpoint, request(ctx, l.clients[endpoint])
}

// hold takes one lease through its life. It must exist for its TTL after the start of each acknowledged grant or
// renewal, and never after an acknowledged revoke.
func (l *leaseClients) hold(ctx context.Context, random *rand.Rand) {
	ttl := shortestTTL + random.Int64N(longestTTL-shortestTTL+1)
	var id clientv3.LeaseID
	var validUntil time.Time
	grant := func(ctx context.Context, client *clientv3.Client) error {
		sent := time.Now()
		response, err := client.Grant(ctx, ttl)
		if err == nil {
			id, validUntil = response.ID, sent.Add(time.Duration(ttl)*time.Second)
		}
		return err
	}
	renew := func(ctx context.Context, client *clientv3.Client) error {
		sent := time.Now()
		_, err := client.KeepAliveOnce(ctx, id)
		if err == nil {
			validUntil = sent.Add(time.Duration(ttl) * time.Second)
		}
		return err
	}
	read := func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.TimeToLive(ctx, id)
		if err == nil && response.GrantedTTL == 0 {
			return rpctypes.ErrLeaseNotFound
		}
		return err
	}
	revoke := func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Revoke(ctx, id)
		return err
	}

	if _, err := l.call(ctx, random, grant); err != nil {
		return
	}
	for range 1 + random.IntN(6) {
		endpoint, err := l.call(ctx, random, pick(random, renew, read))
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			if early := time.Until(validUntil); early > 0 {
				violation("%s does not know lease %x, which is valid for another %s", endpoint, id, early)
			}
			return
		}
		time.Sleep(between(random, 0, pick(random, 20*time.Millisecond, 1500*time.Millisecond)))
	}
	if random.IntN(4) == 0 {
		return
	}
	if _, err := l.call(ctx, random, revoke); err != nil {
		return
	}
	if endpoint, err := l.call(ctx, random, pick(random, renew, read)); err == nil {
		violation("%s still has lease %x after its revoke", endpoint, id)
	}
}

func (l *leaseClients) stop() {
	l.cancel()
	l.running.Wait()
}

// checkExpiry requires that all short leases end, now that nobody renews them.
func (l *leaseClients) checkExpiry(m *cluster.Member) {
	client := must(cluster.Dial(m.Client))
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), expiryLimit)
	defer cancel()
	leases, err := client.Leases(ctx)
	if err != nil {
		violation("%s does not list its leases: %v", m, err)
		return
	}
	for _, lease := range leases.Leases {
		for ; ; time.Sleep(500 * time.Millisecond) {
			response, err := client.TimeToLive(ctx, lease.ID)
			if err != nil {
				violation("lease %x has not expired within %s: %v", lease.ID, expiryLimit, err)
				return
			}
			if response.GrantedTTL == 0 || response.GrantedTTL == traffic.DefaultLeaseTTL {
				break
			}
		}
	}
}
