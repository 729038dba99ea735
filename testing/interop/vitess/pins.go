// Package vitess pins the tests that `cargo xtask scenarios dependents::vitess` builds.
package vitess

import _ "vitess.io/vitess/go/vt/topo/etcd2topo"
