// Makes unary and streaming calls with an old release of etcd's Go client, at each endpoint on the command line.
//
// The modules client34 and client350 share this file; client.go imports the release.
package main

import (
	"context"
	"fmt"
	"os"
	"time"
)

func main() {
	for _, endpoint := range os.Args[1:] {
		if err := check(endpoint); err != nil {
			fmt.Printf("%s: %v\n", endpoint, err)
			os.Exit(1)
		}
		fmt.Printf("%s: ok\n", endpoint)
	}
}

func check(endpoint string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, err := connect(endpoint)
	if err != nil {
		return err
	}
	defer client.Close()

	lease, err := client.Grant(ctx, 600)
	if err != nil {
		return fmt.Errorf("grant: %w", err)
	}
	if renewed, err := client.KeepAliveOnce(ctx, lease.ID); err != nil || renewed.TTL != lease.TTL {
		return fmt.Errorf("keepalive: got %v, error %v", renewed, err)
	}
	key := fmt.Sprintf("old-client/%x", lease.ID)
	events := client.Watch(ctx, key)
	if _, err := client.Put(ctx, key, endpoint); err != nil {
		return fmt.Errorf("put: %w", err)
	}
	if got, err := client.Get(ctx, key); err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != endpoint {
		return fmt.Errorf("get: got %v, error %v", got, err)
	}
	if got := <-events; len(got.Events) != 1 || string(got.Events[0].Kv.Value) != endpoint {
		return fmt.Errorf("watch: got %v, error %v", got.Events, got.Err())
	}
	return nil
}
