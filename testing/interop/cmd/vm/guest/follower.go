package main

import (
	"context"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
)

// follower watches all keys at one endpoint, and continues after any error.
type follower struct {
	// revision is that of the last event.
	revision atomic.Int64
}

func follow(ctx context.Context, recorder *client.RecordingClient) *follower {
	f := &follower{}
	go func() {
		for next := int64(2); ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			for response := range recorder.Watch(ctx, "", next, true, true, true) {
				next = max(next, response.CompactRevision)
				if count := len(response.Events); count > 0 {
					f.revision.Store(response.Events[count-1].Kv.ModRevision)
					next = f.revision.Load() + 1
				}
			}
		}
	}()
	return f
}

// await returns the revision of the last event, once that is the given one or the context ends.
func (f *follower) await(ctx context.Context, revision int64) int64 {
	for f.revision.Load() < revision && ctx.Err() == nil {
		time.Sleep(100 * time.Millisecond)
	}
	return f.revision.Load()
}
