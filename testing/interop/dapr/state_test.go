// Package dapr runs Dapr's conformance tests of state stores on its etcd store. Dapr's own driver would compile every
// other store too.
package dapr

import (
	"os"
	"testing"

	"github.com/dapr/components-contrib/state"
	"github.com/dapr/components-contrib/state/etcd"
	conformance "github.com/dapr/components-contrib/tests/conformance/state"
	"github.com/dapr/kit/logger"
)

// What Dapr claims for its etcd store.
var operations = []string{"transaction", "etag", "first-write", "ttl", "actorStateStore", "keyslike"}

func TestSchemaV1(t *testing.T) {
	conform(t, "etcd.v1", etcd.NewEtcdStateStoreV1)
}

func TestSchemaV2(t *testing.T) {
	conform(t, "etcd.v2", etcd.NewEtcdStateStoreV2)
}

func conform(t *testing.T, component string, newStore func(logger.Logger) state.Store) {
	endpoints := os.Getenv("DOLMEN_ENDPOINTS")
	if endpoints == "" {
		t.Fatal("DOLMEN_ENDPOINTS is not set")
	}
	config, err := conformance.NewTestConfig(component, operations, nil)
	if err != nil {
		t.Fatal(err)
	}
	properties := map[string]string{"endpoints": endpoints, "keyPrefixPath": component, "tlsEnable": "false"}
	conformance.ConformanceTests(t, properties, newStore(logger.NewLogger(component)), config)
}
