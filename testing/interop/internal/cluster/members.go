package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// An administrator who asks again after an error finds out first what became of the last call.
const betweenCalls = 200 * time.Millisecond

// Join adds a spare member as a learner, starts it with an empty directory, and promotes it once it has caught up.
func (c *Cluster) Join(ctx context.Context) error {
	if len(c.Spares) == 0 {
		return errors.New("no member is left that could join")
	}
	m := c.Spares[0]
	if err := c.Add(ctx, m, true); err != nil {
		return err
	}
	if err := os.RemoveAll(m.DataDir); err != nil {
		return err
	}
	if err := m.Start(); err != nil {
		return err
	}
	return c.Promote(ctx, m)
}

// Add adds a spare member as a learner or a voter, and gives it the flags to join. It does not start it.
func (c *Cluster) Add(ctx context.Context, m *Member, isLearner bool) error {
	err := c.until(ctx, func(ctx context.Context, client *clientv3.Client) (bool, error) {
		list, err := client.MemberList(ctx)
		if err != nil {
			return false, err
		}
		if find(list.Members, m) != nil {
			return true, nil
		}
		add := client.MemberAdd
		if isLearner {
			add = client.MemberAddAsLearner
		}
		_, err = add(ctx, []string{m.peer})
		return false, err
	})
	if err != nil {
		return fmt.Errorf("adding %s: %w", m.name, err)
	}
	c.Spares = slices.DeleteFunc(slices.Clone(c.Spares), func(other *Member) bool { return other == m })
	c.Members = append(slices.Clone(c.Members), m)
	m.initial, m.state = nil, "existing"
	for _, member := range c.Members {
		m.initial = append(m.initial, member.name+"="+member.peer)
	}
	return nil
}

// Promote makes a learner a voter once it has caught up.
func (c *Cluster) Promote(ctx context.Context, m *Member) error {
	err := c.until(ctx, func(ctx context.Context, client *clientv3.Client) (bool, error) {
		list, err := client.MemberList(ctx)
		if err != nil {
			return false, err
		}
		found := find(list.Members, m)
		if found == nil {
			return false, errors.New("it was added, and is not in the list")
		}
		if !found.IsLearner {
			return true, nil
		}
		_, err = client.MemberPromote(ctx, found.ID)
		return false, err
	})
	if err != nil {
		return fmt.Errorf("promoting %s: %w (see %s)", m.name, err, m.Log)
	}
	return nil
}

// Remove takes a member out of the cluster, and leaves it to the member to hear of it and to stop: see [Member.WaitExit].
func (c *Cluster) Remove(ctx context.Context, m *Member) error {
	err := c.until(ctx, func(ctx context.Context, client *clientv3.Client) (bool, error) {
		list, err := client.MemberList(ctx)
		if err != nil {
			return false, err
		}
		found := find(list.Members, m)
		if found == nil {
			return true, nil
		}
		_, err = client.MemberRemove(ctx, found.ID)
		return false, err
	})
	if err != nil {
		return fmt.Errorf("removing %s: %w", m.name, err)
	}
	c.Members = slices.DeleteFunc(slices.Clone(c.Members), func(other *Member) bool { return other == m })
	c.Spares = append(c.Spares, m)
	return nil
}

// WaitExit waits until the process has ended by itself.
func (m *Member) WaitExit(patience time.Duration) error {
	deadline := time.Now().Add(patience)
	for !m.Exited() {
		if time.Now().After(deadline) {
			return fmt.Errorf("%s still runs %s after it was removed (see %s)", m.name, patience, m.Log)
		}
		time.Sleep(10 * time.Millisecond)
	}
	return nil
}

func find(members []*etcdserverpb.Member, m *Member) *etcdserverpb.Member {
	i := slices.IndexFunc(members, func(other *etcdserverpb.Member) bool { return slices.Contains(other.PeerURLs, m.peer) })
	if i < 0 {
		return nil
	}
	return members[i]
}

// until repeats a step, which tells whether all is done, over whatever members do meanwhile.
func (c *Cluster) until(ctx context.Context, step func(context.Context, *clientv3.Client) (bool, error)) error {
	client, err := Dial(c.Endpoints()...)
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		done, err := step(attempt, client)
		cancel()
		if done {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w; last: %v", ctx.Err(), err)
		case <-time.After(betweenCalls):
		}
	}
}
