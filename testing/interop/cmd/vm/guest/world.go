package main

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"dolmen.invalid/interop/internal/cluster"
)

// recoveryLimit is how long after the end of all faults a member may take to answer. TCP alone can wait as long for its
// next attempt as the fault has lasted.
const recoveryLimit = 30 * time.Second

type world struct {
	cluster *cluster.Cluster
	// all has the members and the spare, by the number of their host.
	all     []*cluster.Member
	disks   []disk
	network *network
	results results
	traffic *clients
	leases  *leaseClients
	// hasRecovered is true if every member has answered since the last fault.
	hasRecovered bool
}

func newWorld(setting setting, server, folder string) *world {
	w := &world{network: newNetwork(setting.Members+1, setting.Latency), results: results(folder), hasRecovered: true}
	config := cluster.Config{Binary: server, Members: setting.Members, Spares: 1, Dir: folder, Flags: []string{
		fmt.Sprintf("--snapshot-count=%d", 2*setting.CatchUpEntries),
		fmt.Sprintf("--snapshot-catchup-entries=%d", setting.CatchUpEntries),
		"--watch-progress-notify-interval=500ms",
	}}
	scheme := "http"
	if setting.HasPeerTLS {
		scheme = "https"
		config.Flags = append(config.Flags, "--peer-auto-tls")
	}
	for host := range setting.Members + 1 {
		w.disks = append(w.disks, newDisk(host, setting.DiskLatency))
		config.Hosts = append(config.Hosts, cluster.Host{
			Client:   address(host) + ":2379",
			Peer:     fmt.Sprintf("%s://%s:2380", scheme, address(host)),
			DataDir:  filepath.Join(w.disks[host].path(), "data"),
			Launcher: launcher(host),
		})
	}
	w.cluster = must(cluster.Run(config, recoveryLimit))
	w.all = slices.Concat(w.cluster.Members, w.cluster.Spares)
	say("all members answer")
	w.traffic = startClients(setting, w.cluster.Endpoints())
	w.leases = startLeaseClients(setting.LeaseSeed, w.cluster.Endpoints())
	return w
}

func (w *world) host(m *cluster.Member) int { return slices.Index(w.all, m) }

func (w *world) play(episode episode) {
	hasProbes := w.hasRecovered && episode.allowsProbes()
	if hasProbes {
		time.Sleep(reconnectLimit)
	}
	members := w.leaderFirst()
	var probes *probes
	if hasProbes {
		target := episode.faults[0].target
		probes = w.startProbes(slices.Delete(slices.Clone(members), target, target+1))
	}
	w.hasRecovered = false

	var repairs []func()
	for _, fault := range episode.faults {
		time.Sleep(max(0, fault.after-burstLead))
		w.traffic.burst(members...)
		time.Sleep(min(fault.after, burstLead))
		target := members[fault.target]
		say("%s: %s, number %d from the leader", fault.name, target, fault.target)
		repairs = append(repairs, fault.inject(w, target, fault.random))
	}
	end := time.After(episode.duration)
	if probes != nil {
		probes.judge()
	}
	<-end

	say("repair")
	w.traffic.burst(members...)
	// A change of members may end only after the other fault.
	var all sync.WaitGroup
	for _, repair := range repairs {
		all.Go(repair)
	}
	all.Wait()
	if episode.awaitsRecovery && !hasViolation.Load() {
		w.awaitRecovery()
	}
}

// leaderFirst lists the members. Without a leader, their order stays.
func (w *world) leaderFirst() []*cluster.Member {
	members := slices.Clone(w.cluster.Members)
	if leader := slices.IndexFunc(members, (*cluster.Member).Leads); leader > 0 {
		members[0], members[leader] = members[leader], members[0]
	}
	return members
}

func (w *world) awaitRecovery() {
	ctx, cancel := context.WithTimeout(context.Background(), recoveryLimit)
	defer cancel()
	if err := w.cluster.WaitReady(ctx); err != nil {
		violation("no recovery within %s: %v", recoveryLimit, err)
		return
	}
	w.hasRecovered = true
	say("all members answer")
}

// finish checks the state that the members end with, and saves what the judge needs.
func (w *world) finish() {
	if !hasViolation.Load() {
		w.awaitRecovery()
	}
	w.leases.stop()
	w.traffic.stopRequests()
	if !hasViolation.Load() {
		w.traffic.awaitWatches(w.cluster.Members)
		w.leases.checkExpiry(w.cluster.Members[0])
		w.compareMembers()
	}
	w.results.saveHistories(w.traffic.close())
	for _, m := range w.all {
		m.Kill()
	}
	for _, m := range w.all {
		w.results.saveWAL(m)
	}
}

// compareMembers requires one hash, one list of members and no alarm.
func (w *world) compareMembers() {
	ctx, cancel := context.WithTimeout(context.Background(), recoveryLimit)
	defer cancel()
	var first string
	for _, m := range w.cluster.Members {
		state, err := describe(ctx, m)
		if err != nil {
			violation("%s: %v", m, err)
		} else if first == "" {
			first = state
			say("%s", state)
		} else if state != first {
			violation("%s has %s, and %s has %s", m, state, w.cluster.Members[0], first)
		}
	}
}

func describe(ctx context.Context, m *cluster.Member) (string, error) {
	client := must(cluster.Dial(m.Client))
	defer client.Close()
	// This is linearizable, so the member is up to date afterwards.
	members, err := client.MemberList(ctx)
	if err != nil {
		return "", err
	}
	hash, err := client.HashKV(ctx, m.Client, 0)
	if err != nil {
		return "", err
	}
	alarms, err := client.AlarmList(ctx)
	if err != nil {
		return "", err
	}
	if len(alarms.Alarms) > 0 {
		return "", fmt.Errorf("alarms %v", alarms.Alarms)
	}
	var names []string
	for _, member := range members.Members {
		names = append(names, fmt.Sprintf("%s=%x", member.Name, member.ID))
	}
	const text = "hash %d of revisions %d to %d, members %v"
	return fmt.Sprintf(text, hash.Hash, hash.CompactRevision, hash.HashRevision, names), nil
}
