package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"dolmen.invalid/interop/internal/cluster"
)

// changeLimit is for a whole change of members, and includes the other fault of its episode.
const changeLimit = 90 * time.Second

// wrongStart is how long a member runs on a directory that it must not serve.
const wrongStart = 3 * time.Second

// inBackground runs the steps of an operator beside the other fault, and returns the function that waits for them.
func inBackground(steps func(ctx context.Context) error) func() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.Background(), changeLimit)
		defer cancel()
		if err := steps(ctx); err != nil {
			violation("%v", err)
		}
	}()
	return func() { <-done }
}

// replace removes a member and adds one at the same address. If it was down at its removal, it first returns with its
// old data, as after a forgotten step.
func replace(w *world, m *cluster.Member, random *rand.Rand) func() {
	wasDown, isLearner := random.IntN(2) == 0, random.IntN(2) == 0
	return inBackground(func(ctx context.Context) error {
		requireRunning(m)
		if wasDown {
			m.Kill()
		}
		if err := w.remove(ctx, m); err != nil {
			return err
		}
		if err := w.cluster.Add(ctx, m, isLearner); err != nil {
			return err
		}
		if wasDown {
			say("%s starts with the data of the removed member", m)
			startInVain(m)
		}
		return w.join(ctx, m)
	})
}

// addAndRemove replaces a member by the spare, which joins first.
func addAndRemove(w *world, m *cluster.Member, random *rand.Rand) func() {
	isLearner := random.IntN(3) > 0
	return inBackground(func(ctx context.Context) error {
		spare := w.cluster.Spares[0]
		if err := w.cluster.Add(ctx, spare, isLearner); err != nil {
			return err
		}
		if err := w.join(ctx, spare); err != nil {
			return err
		}
		requireRunning(m)
		return w.remove(ctx, m)
	})
}

// loseDisk starts a member with its old flags on an empty directory, and then replaces it.
func loseDisk(w *world, m *cluster.Member, random *rand.Rand) func() {
	isLearner := random.IntN(2) == 0
	return inBackground(func(ctx context.Context) error {
		requireRunning(m)
		m.Kill()
		w.wipe(m)
		startInVain(m)
		if err := w.remove(ctx, m); err != nil {
			return err
		}
		if err := w.cluster.Add(ctx, m, isLearner); err != nil {
			return err
		}
		return w.join(ctx, m)
	})
}

// noticeLimit is how long members may take to notice that a peer is gone.
const noticeLimit = 8 * time.Second

// failToJoin adds a learner after some false starts, and ends it once it has caught up. It must not be promoted then,
// and is removed.
func failToJoin(w *world, _ *cluster.Member, random *rand.Rand) func() {
	spare, end := w.cluster.Spares[0], pick(random, kill, cutPower)
	var revive func()
	awaitEnd := inBackground(func(ctx context.Context) error {
		w.addAndTakeBack(ctx, spare)
		if err := w.cluster.Add(ctx, spare, true); err != nil {
			return err
		}
		w.wipe(spare)
		check(spare.Start())
		time.Sleep(wrongStart)
		requireNoCrash(spare)
		if !spare.Exited() {
			say("the learner %s ends", spare)
			revive = end(w, spare, random)
		}
		return nil
	})
	return func() {
		awaitEnd()
		// By now the other fault has ended too.
		time.Sleep(noticeLimit)
		inBackground(func(ctx context.Context) error {
			attempt, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			if w.cluster.Promote(attempt, spare) == nil {
				violation("%s is promoted, although it has been down for %s", spare, noticeLimit)
			}
			if revive != nil {
				revive()
			}
			defer spare.Kill()
			return w.cluster.Remove(ctx, spare)
		})()
	}
}

// addAndTakeBack does so in quick succession. The other fault may refuse or delay any call, but never for this reason.
func (w *world) addAndTakeBack(ctx context.Context, spare *cluster.Member) {
	client := must(cluster.Dial(w.cluster.Members[0].Client))
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for range 2 {
		added, err := client.MemberAddAsLearner(ctx, []string{spare.PeerURL()})
		if errors.Is(err, rpctypes.ErrMemberNotFound) {
			violation("%s cannot be added again after its removal: %v", spare, err)
		}
		if err != nil {
			return
		}
		if _, err := client.MemberRemove(ctx, added.Member.ID); err != nil {
			return
		}
	}
}

func startInVain(m *cluster.Member) {
	check(m.Start())
	ctx, cancel := context.WithTimeout(context.Background(), wrongStart)
	defer cancel()
	if m.WaitReady(ctx) == nil {
		violation("%s serves from a directory that is not its own", m)
	}
	requireNoCrash(m)
	m.Kill()
}

func (w *world) remove(ctx context.Context, m *cluster.Member) error {
	wasRunning := !m.Exited()
	if err := w.cluster.Remove(ctx, m); err != nil {
		return err
	}
	say("%s is removed", m)
	if !wasRunning {
		return nil
	}
	if err := m.WaitExit(changeLimit); err != nil {
		return err
	}
	if !m.ExitState().Success() {
		violation("%s has ended with %v after its removal", m, m.ExitState())
	}
	return nil
}

// join starts an added member until it stays, as a service manager would: a first start may be refused while it cannot
// reach the others.
func (w *world) join(ctx context.Context, m *cluster.Member) error {
	w.wipe(m)
	for {
		if m.Exited() {
			say("%s starts to join", m)
			w.restart(m)()
		}
		attempt, cancel := context.WithTimeout(ctx, 3*time.Second)
		err := w.cluster.Promote(attempt, m)
		if err == nil {
			err = m.WaitReady(attempt)
		}
		cancel()
		switch {
		case err == nil:
			say("%s has joined", m)
			return nil
		case ctx.Err() != nil:
			return err
		case m.Exited() && m.ExitState().ExitCode() != 1:
			requireRunning(m)
			return err
		}
		time.Sleep(500 * time.Millisecond)
	}
}

func (w *world) wipe(m *cluster.Member) {
	w.results.saveWAL(m)
	check(os.RemoveAll(m.DataDir))
}
