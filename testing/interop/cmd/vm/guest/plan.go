package main

import (
	"math/rand/v2"
	"time"
)

const episodesPerSeed = 5

// plan is drawn before the cluster starts, so two servers get the same one.
type plan struct {
	setting  setting
	episodes []episode
}

// setting is what stays the same during a run.
type setting struct {
	Members int
	Traffic string
	// Timeout of the clients' requests.
	Timeout time.Duration
	// Latency of each link, and of each write to a disk.
	Latency, DiskLatency time.Duration
	// CatchUpEntries is how far a member may fall behind before it needs a snapshot.
	CatchUpEntries int
	HasPeerTLS     bool
	// LeaseSeed is for the clients of leases.
	LeaseSeed uint64
}

// episode has faults that begin one after another, and end together.
type episode struct {
	faults   []drawnFault
	duration time.Duration
	// awaitsRecovery is false if the next episode hits the cluster while it recovers.
	awaitsRecovery bool
}

// allowsProbes is false for short episodes, which the probes would prolong.
func (e episode) allowsProbes() bool {
	return len(e.faults) == 1 && e.faults[0].sparesOthers && e.duration >= 4*time.Second
}

type drawnFault struct {
	fault
	// target counts members from the leader.
	target int
	// after is the time since the previous fault, or since the burst of traffic before the first.
	after time.Duration
	// random is for the details.
	random *rand.Rand
}

func drawPlan(seed uint64) plan {
	random := rand.New(rand.NewPCG(seed, 0))
	drawn := plan{setting: setting{
		Members:        pick(random, 3, 3, 3, 3, 5),
		Traffic:        pick(random, "etcd", "etcd", "kubernetes"),
		Timeout:        pick(random, 300*time.Millisecond, time.Second, 4*time.Second),
		Latency:        pick(random, 0, time.Millisecond, 5*time.Millisecond),
		DiskLatency:    pick(random, 0, 4*time.Millisecond, 12*time.Millisecond),
		CatchUpEntries: pick(random, 5, 5, 5000),
		HasPeerTLS:     random.IntN(4) == 0,
		LeaseSeed:      random.Uint64(),
	}}
	for number := range uint64(episodesPerSeed) {
		first := firstFault(seed*episodesPerSeed + number)
		drawn.episodes = append(drawn.episodes, drawEpisode(random, first, drawn.setting.Members))
	}
	return drawn
}

// firstFault deals the faults from shuffled decks, so that a few consecutive seeds have every kind. The episodes are
// counted through all seeds.
func firstFault(episode uint64) fault {
	kinds := uint64(len(faults))
	deck := rand.New(rand.NewPCG(episode/kinds, 1)).Perm(len(faults))
	return faults[deck[episode%kinds]]
}

func drawEpisode(random *rand.Rand, first fault, members int) episode {
	targets := random.Perm(members)
	if random.IntN(3) == 0 {
		// More often than its share, the leader comes first.
		targets = []int{0, 1 + random.IntN(members-1)}
	}
	kinds := []fault{first}
	if second := pick(random, faults...); random.IntN(2) == 0 && canCombine(first, second) {
		kinds = append(kinds, second)
	}
	drawn := episode{
		duration:       pick(random, 200*time.Millisecond, 1500*time.Millisecond, 4*time.Second, 8*time.Second),
		awaitsRecovery: random.IntN(3) > 0,
	}
	for i, kind := range kinds {
		drawn.faults = append(drawn.faults, drawnFault{
			fault:  kind,
			target: targets[i],
			after:  between(random, 0, pick(random, 50*time.Millisecond, burstDuration, 2*time.Second)),
			random: rand.New(rand.NewPCG(random.Uint64(), 0)),
		})
	}
	return drawn
}

// canCombine is false if both faults would start and stop the same process, or change the list of members.
func canCombine(first, second fault) bool {
	if first.scope == membership && second.scope == membership {
		return false
	}
	narrow, wide := min(first.scope, second.scope), max(first.scope, second.scope)
	return wide != allProcesses || narrow == environment
}

func pick[T any](random *rand.Rand, choices ...T) T {
	return choices[random.IntN(len(choices))]
}

func between(random *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(random.Int64N(int64(most-least)))
}
