package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"dolmen.invalid/interop/internal/cluster"
)

const (
	// reconnectLimit is for links between followers, of which a recovery says nothing.
	reconnectLimit = 3 * time.Second
	// serveLimit allows for three elections, of which two may split the vote.
	serveLimit = 7 * time.Second
	// leaderMemory is well within the election timeout, before which a member of etcd does not doubt its leader.
	leaderMemory = 500 * time.Millisecond
)

// probes check the bystanders of a fault that hits one member of a healthy cluster. Their clients know only them.
type probes struct {
	traffic *clients
	members []*cluster.Member
	clients []*clientv3.Client
	cancel  context.CancelFunc
	holders sync.WaitGroup
}

// startProbes is called before the fault.
func (w *world) startProbes(members []*cluster.Member) *probes {
	ctx, cancel := context.WithCancel(context.Background())
	p := &probes{traffic: w.traffic, members: members, cancel: cancel}
	for _, m := range members {
		client := must(cluster.Dial(m.Client))
		p.clients = append(p.clients, client)
		attempt, cancel := context.WithTimeout(ctx, serveLimit)
		lease, err := client.Grant(attempt, shortestTTL)
		cancel()
		if err != nil {
			violation("%s grants no lease, although there is no fault: %v", m, err)
			continue
		}
		p.holders.Go(func() { keepAlive(ctx, m, client, lease.ID) })
	}
	return p
}

// keepAlive waits for each answer, as the stream of the Go client does.
func keepAlive(ctx context.Context, m *cluster.Member, client *clientv3.Client, id clientv3.LeaseID) {
	for ; ctx.Err() == nil; time.Sleep(shortestTTL * time.Second / 3) {
		if _, err := client.KeepAliveOnce(ctx, id); errors.Is(err, rpctypes.ErrLeaseNotFound) {
			violation("lease %x has expired, although it was renewed at the healthy member %s", id, m)
			return
		}
	}
}

// judge is called when the fault has begun, and takes serveLimit.
func (p *probes) judge() {
	ctx, cancel := context.WithTimeout(context.Background(), serveLimit)
	defer cancel()
	var all sync.WaitGroup
	for i, m := range p.members {
		all.Go(func() { requireLeader(m, p.clients[i]) })
		all.Go(func() { p.requireWrite(ctx, m) })
	}
	all.Wait()
	<-ctx.Done()
	p.cancel()
	p.holders.Wait()
	for _, client := range p.clients {
		client.Close()
	}
}

// requireLeader opens a watch like those of Kubernetes, whose clients arrive from the failed member at this moment.
func requireLeader(m *cluster.Member, client *clientv3.Client) {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.Background()), leaderMemory)
	defer cancel()
	if response := <-client.Watch(ctx, "probe"); errors.Is(response.Err(), rpctypes.ErrNoLeader) {
		violation("%s refuses a watch for lack of a leader, within %s of the fault", m, leaderMemory)
	}
}

func (p *probes) requireWrite(ctx context.Context, m *cluster.Member) {
	recorder := p.traffic.connect(m.Client)
	defer recorder.Close()
	for {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		_, err := recorder.Put(attempt, "probe", fmt.Sprint(p.traffic.set.IdentityProvider().NewRequestID()))
		if err == nil {
			_, err = recorder.Get(attempt, "probe")
		}
		cancel()
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			violation("the healthy member %s has not served a write and a read within %s: %v", m, serveLimit, err)
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}
