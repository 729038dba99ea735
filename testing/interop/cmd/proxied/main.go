// Command proxied is the client that runs behind etcd's grpc-proxy in the test of client libraries.
// testing/clients/README.md describes its commands and its ledger.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	ttlSeconds          = 45
	timeout             = 15 * time.Second
	consumerTimePerByte = 250 * time.Nanosecond
)

type application struct {
	client  *clientv3.Client
	cancels map[string]context.CancelFunc
	locks   map[string]*concurrency.Mutex
}

func main() {
	// The dial timeout also limits the wait for a lease's first renewal.
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], DialTimeout: ttlSeconds * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	app := application{client, map[string]context.CancelFunc{}, map[string]*concurrency.Mutex{}}
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		if result, err := app.execute(strings.Fields(commands.Text())); err != nil {
			fmt.Printf("error %q\n", err)
		} else {
			fmt.Println("ok", result)
		}
	}
}

func (app application) execute(words []string) (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	switch words[0] {
	case "put":
		response, err := app.client.Put(ctx, words[1], words[1])
		if err != nil {
			return nil, err
		}
		return response.Header.Revision, nil
	case "get":
		response, err := app.client.Get(ctx, words[1])
		if err != nil || len(response.Kvs) == 0 {
			return 0, err
		}
		return response.Kvs[0].ModRevision, nil
	case "watch":
		return "", app.watch(words[1], words[2], words[3])
	case "cancel":
		app.cancels[words[1]]()
		return "", nil
	case "lease":
		return "", app.lease(ctx, words[1])
	case "lock":
		return app.lock(ctx, words[1])
	case "unlock":
		return "", app.locks[words[1]].Unlock(ctx)
	}
	return nil, fmt.Errorf("unknown command %s", words[0])
}

func (app application) watch(name, prefix, start string) error {
	revision, err := strconv.ParseInt(start, 10, 64)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	app.cancels[name] = cancel
	go consume(name, app.client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision)))
	return nil
}

func consume(name string, responses clientv3.WatchChan) {
	for response := range responses {
		if response.CompactRevision != 0 {
			fmt.Println("ended", name, "compacted", response.CompactRevision)
			return
		}
		if err := response.Err(); err != nil {
			fmt.Printf("ended %s %q\n", name, err)
			return
		}
		for _, event := range response.Events {
			fmt.Println("event", name, event.Type, event.Kv.ModRevision, string(event.Kv.Key), len(event.Kv.Value))
			time.Sleep(time.Duration(len(event.Kv.Value)) * consumerTimePerByte)
		}
		fmt.Println("header", name, response.Header.Revision, response.Header.RaftTerm)
	}
	fmt.Println("ended", name, "closed")
}

func (app application) lease(ctx context.Context, key string) error {
	lease, err := app.client.Grant(ctx, ttlSeconds)
	if err != nil {
		return err
	}
	if _, err := app.client.Put(ctx, key, key, clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	go app.keepAlive(lease.ID)
	return nil
}

// keepAlive renews with single calls. On a lasting stream, as the lock's session has, the proxy holds each answer back
// until its own next renewal.
func (app application) keepAlive(lease clientv3.LeaseID) {
	for range time.Tick(time.Second) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		_, err := app.client.KeepAliveOnce(ctx, lease)
		cancel()
		switch {
		case err == nil:
			fmt.Println("renewed")
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			fmt.Println("lost")
			return
		default:
			log.Print(err)
		}
	}
}

func (app application) lock(ctx context.Context, owner string) (string, error) {
	session, err := concurrency.NewSession(app.client, concurrency.WithTTL(ttlSeconds))
	if err != nil {
		return "", err
	}
	mutex := concurrency.NewMutex(session, "/locks/go")
	switch err := mutex.TryLock(ctx); {
	case errors.Is(err, concurrency.ErrLocked):
		return "busy", session.Close()
	case err != nil:
		return "", errors.Join(err, session.Close())
	}
	app.locks[owner] = mutex
	return "held", nil
}
