// Package storage pins the tests that `cargo xtask scenarios kubernetes-storage` builds.
package storage

import (
	_ "k8s.io/apiserver/pkg/storage/cacher/delegator"
	_ "k8s.io/apiserver/pkg/storage/etcd3"
)
