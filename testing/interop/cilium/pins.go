// Package cilium pins the tests that `cargo xtask scenarios dependents::cilium` builds.
package cilium

import (
	_ "github.com/cilium/cilium/pkg/kvstore"
	_ "github.com/cilium/cilium/pkg/kvstore/allocator"
	_ "github.com/cilium/cilium/pkg/kvstore/store"
)
