// Command kubernetes tries a store under a real API server, as the store of a cluster that somebody works with.
//
//	kubernetes --server PATH --apiserver PATH [--objects 2000] [--restarts 3] [--undo=false] [--through members|proxy|replica]
//
// Three members, mutual TLS, and one API server that is never restarted; the controllers that end a namespace are
// Kubernetes' own. None of this may fail:
//
//   - A namespace with many kinds of objects is deleted, and the API server has compacted what it held. `etcdctl undo` brings it
//     back: every object with its uid and all it said, seen by the watches that have been there from the beginning.
//   - Lists come in pages and at earlier revisions, until these are compacted; what has a lease ends by itself.
//   - The API server reads with RangeStream.
//   - The members are restarted in turn, under load: no request fails, no watch ends or misses anything.
//
// It prints a line for each step, and exits 1 when one does not hold. --undo=false is for servers that cannot undo. With --through,
// the API server's only endpoint is a gRPC proxy or a read replica. --range-stream=false is for API servers before 1.37.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

func main() {
	server := flag.String("server", "", "binary of the store, which is also its etcdctl")
	apiserver := flag.String("apiserver", "", "binary kube-apiserver")
	keep := flag.String("dir", "", "directory for data and logs, kept; a temporary one otherwise")
	objects := flag.Int("objects", 2000, "objects in the namespace")
	restarts := flag.Int("restarts", 3, "restarts, of the members in turn")
	undo := flag.Bool("undo", true, "bring the namespace back with etcdctl undo; otherwise it is filled anew")
	through := flag.String("through", "members", "what the API server calls: members, proxy or replica")
	streams := flag.Bool("range-stream", true, "require calls of RangeStream")
	flag.Parse()
	if *server == "" || *apiserver == "" {
		flag.Usage()
		os.Exit(2)
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	if err := run(ctx, *server, *apiserver, *keep, *through, *objects, *restarts, *undo, *streams); err != nil {
		fmt.Fprintln(os.Stderr, "kubernetes:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, server, apiserver, dir, through string, objects, restarts int, undo, streams bool) error {
	if dir == "" {
		temporary, err := os.MkdirTemp("", "kubernetes")
		if err != nil {
			return err
		}
		defer os.RemoveAll(temporary)
		dir = temporary
	}
	c, err := startCluster(server, apiserver, dir, through)
	if err != nil {
		return err
	}
	defer c.stop()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := c.runControllers(ctx); err != nil {
		return err
	}

	steps := []struct {
		name string
		run  func(context.Context) (string, error)
	}{
		{"fill a namespace", func(ctx context.Context) (string, error) { return c.fill(ctx, objects) }},
		{"lists and leases", c.lists},
		// Before any tool reads keys, and before restarts reset the counters.
		{"streamed lists", func(ctx context.Context) (string, error) {
			if !streams {
				return "not checked", nil
			}
			return c.streamed(ctx)
		}},
		{"delete the namespace", c.deleteNamespace},
		{"bring it back", func(ctx context.Context) (string, error) {
			if undo {
				return c.undo(ctx)
			}
			return c.fill(ctx, objects)
		}},
		{"work with it", c.work},
		{"restart the members", func(ctx context.Context) (string, error) { return c.restart(ctx, restarts) }},
	}
	for _, step := range steps {
		begin := time.Now()
		said, err := step.run(ctx)
		if err == nil && c.apiserver.ended() {
			err = fmt.Errorf("the API server has ended: see %s", c.apiserver.log)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		fmt.Printf("%s: %s (%.1f s)\n", step.name, said, time.Since(begin).Seconds())
	}
	return nil
}

// eventually waits until nothing is wrong any more, and otherwise says what still is.
func eventually(ctx context.Context, wrong func() []string) error {
	deadline := time.Now().Add(patience)
	for {
		faults := wrong()
		if len(faults) == 0 {
			return nil
		}
		if time.Now().After(deadline) || ctx.Err() != nil {
			return fmt.Errorf("%d faults, first:\n%s", len(faults), strings.Join(faults[:min(5, len(faults))], "\n"))
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// link makes a program that is called by another name.
func link(program, dir, name string) (string, error) {
	program, err := filepath.Abs(program)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, name)
	return path, os.Symlink(program, path)
}
