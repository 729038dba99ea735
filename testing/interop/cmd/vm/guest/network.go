package main

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
)

// network has a namespace for each host, and a link between any two. So each direction of each pair can fail alone.
// The clients are in the first namespace, and their links never fail.
type network struct {
	hosts   int
	latency time.Duration

	mu sync.Mutex
	// faults are the impairments that last, oldest first.
	faults []*impairment
}

// impairment gives the packets from some hosts to others these options of netem.
type impairment struct {
	from, to []int
	options  string
}

// Both ends of every link have this address, so that the links need no ARP.
const hardwareAddress = "02:00:00:00:00:01"

const dropAll = "loss 100%"

// clientHost is the number of the clients' host. Those of members count from 0.
const clientHost = 99

func address(host int) string { return fmt.Sprintf("10.0.0.%d", host+1) }

// launcher precedes a command that is to run on a host.
func launcher(host int) []string {
	if host == clientHost {
		return nil
	}
	return []string{"nsenter", fmt.Sprintf("--net=/run/netns/host%d", host)}
}

func newNetwork(hosts int, latency time.Duration) *network {
	n := &network{hosts: hosts, latency: latency}
	var links []string
	for host := range hosts {
		links = append(links, fmt.Sprintf("netns add host%d", host))
		for other := range host {
			const link = "link add to%d netns host%d type veth peer name to%d netns host%d"
			links = append(links, fmt.Sprintf(link, other, host, host, other))
		}
	}
	// Last, because a new link's name must be free in the namespace of `ip` too.
	for host := range hosts {
		links = append(links, fmt.Sprintf("link add to%d type veth peer name to%d netns host%d", host, clientHost, host))
	}
	batch(clientHost, "ip", links)

	all := append(n.peersOf(clientHost), clientHost)
	for _, host := range all {
		commands := []string{"link set lo up", fmt.Sprintf("address add %s/32 dev lo", address(host))}
		for _, other := range all {
			if other != host {
				commands = append(commands,
					fmt.Sprintf("link set to%d address %s arp off up", other, hardwareAddress),
					fmt.Sprintf("route add %s/32 dev to%d src %s", address(other), other, address(host)))
			}
		}
		batch(host, "ip", commands)
		if host != clientHost {
			n.shape(host, n.peersOf(host))
		}
	}
	return n
}

func (n *network) peersOf(host int) []int {
	var peers []int
	for other := range n.hosts {
		if other != host {
			peers = append(peers, other)
		}
	}
	return peers
}

func (n *network) healthy() string { return fmt.Sprintf("delay %dus", n.latency.Microseconds()) }

// impair begins an impairment, and returns the function that ends it.
func (n *network) impair(from, to []int, options string) func() {
	fault := &impairment{from, to, options}
	change := func(edit func()) {
		n.mu.Lock()
		defer n.mu.Unlock()
		edit()
		for _, host := range from {
			n.shape(host, to)
		}
	}
	change(func() { n.faults = append(n.faults, fault) })
	return func() {
		change(func() { n.faults = slices.DeleteFunc(n.faults, func(other *impairment) bool { return other == fault }) })
	}
}

// options are those of a link's newest impairment, unless an earlier one has cut it.
func (n *network) options(from, to int) string {
	options := n.healthy()
	for _, fault := range n.faults {
		if slices.Contains(fault.from, from) && slices.Contains(fault.to, to) && options != dropAll {
			options = fault.options
		}
	}
	return options
}

// impairBoth is like impair, for both directions.
func (n *network) impairBoth(some, others []int, options string) func() {
	out, in := n.impair(some, others, options), n.impair(others, some, options)
	return func() {
		out()
		in()
	}
}

// reset closes all connections between a host and its peers.
func (n *network) reset(host int) {
	execute("", slices.Concat(launcher(host), []string{"ss", "--kill", "--tcp", "--numeric", "not dst " + address(clientHost)})...)
}

func (n *network) shape(from int, to []int) {
	var commands []string
	for _, other := range to {
		commands = append(commands, fmt.Sprintf("qdisc replace dev to%d root handle 1: netem %s", other, n.options(from, other)))
	}
	batch(from, "tc", commands)
}

func batch(host int, program string, commands []string) {
	// By its path, or busybox would run its own.
	execute(strings.Join(commands, "\n")+"\n", slices.Concat(launcher(host), []string{"/bin/" + program, "-batch", "-"})...)
}

func execute(input string, words ...string) {
	command := exec.Command(words[0], words[1:]...)
	command.Stdin = strings.NewReader(input)
	if output, err := command.CombinedOutput(); err != nil {
		fatal("%s: %v: %s", command, err, output)
	}
}
