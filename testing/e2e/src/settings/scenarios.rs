//! The scenarios that take settings.

use dolmen_harness::setting::Value;

use super::{Limit, Limits, ONLY_ETCD, SECURED, founding, prefix};
use crate::run::Result;
use crate::world::World;
use crate::{doctor, hostile, recovery, shadow, undo_from_snapshot};

pub struct Scenario {
    pub name: &'static str,
    /// The settings in which CI runs it.
    pub ci_settings: &'static [&'static str],
    pub cannot: Limits,
    /// Whether its draws include [`Value::FOUNDINGS`], which double the number of its pairs.
    pub draws_foundings: bool,
    /// Returns the measurements in one line.
    pub run: fn(&World) -> Result<String>,
}

impl Scenario {
    const fn in_ci(self, settings: &'static [&'static str]) -> Self {
        Self { ci_settings: settings, ..self }
    }

    const fn with_foundings(self) -> Self {
        Self { draws_foundings: true, ..self }
    }

    const fn not(self, limits: &'static [Limit]) -> Self {
        Self { cannot: Limits(limits), ..self }
    }
}

const fn scenario(name: &'static str, run: fn(&World) -> Result<String>) -> Scenario {
    Scenario { name, ci_settings: &[], cannot: Limits::NONE, draws_foundings: false, run }
}

const OWN_USERS: Limit =
    (SECURED, "it turns users on itself, and needs a client without a certificate; the group `identity` has TLS");
const ONLY_A_CLIENT: Limit = (
    &[Value::User, Value::Flag, Value::Mount, Value::Link],
    "Dolmen is only a client of etcd here, and sees neither its user nor its log",
);
const ROUTES: &[Value] = &[Value::Balancer, Value::Forwarded];
const OWN_ADDRESSES: Limit = (ROUTES, "it gives its commands the members' own addresses");
const ONLY_ROOT: Limit = (&[Value::Tenant], "it makes all its calls as root");
const ALL_KEYS: Limit = (&[Value::Tenant], "it undoes from snapshots and across prefixes, which a tenant may not read");
const NO_CREDENTIALS: Limit = (
    &[Value::Tls, Value::Password, Value::Tenant],
    "it starts the shadow without credentials; `shadow::access` and `shadow::client-users-*` have them",
);
const SHADOW: &[Limit] = &[ONLY_ETCD, ONLY_A_CLIENT, NO_CREDENTIALS];

pub const SCENARIOS: &[Scenario] = &[
    scenario("archive", |world| hostile::run_one("archive", world)).not(&[ONLY_ROOT]),
    scenario("bit-rot", |world| hostile::run_one("bit-rot", world)).not(&[ONLY_ROOT]),
    scenario("data-moved", |world| hostile::run_one("data-moved", world)).not(&[ONLY_ROOT]),
    scenario("disk-exhausted", |world| hostile::run_one("disk-exhausted", world)).not(&[ONLY_ROOT]),
    scenario("disk-full", |world| hostile::run_one("disk-full", world)).not(&[ONLY_ROOT]),
    scenario("disk-full-beside-others", |world| hostile::run_one("disk-full-beside-others", world)).not(&[ONLY_ROOT]),
    scenario("divergent", |world| hostile::run_one("divergent", world))
        .with_foundings()
        .in_ci(&["password,link,migrated,aged"])
        .not(&[ONLY_ROOT]),
    scenario("founding", founding::run)
        .with_foundings()
        .in_ci(&["renamed", "tls,srv", "discovered", "mixed35", "mixed36", "mixed37"])
        .not(&[(&[Value::Founded, Value::Migrated, Value::Restored, Value::Upgraded], "it tests the other origins")]),
    scenario("growing", |world| hostile::run_one("growing", world)),
    scenario("quota", |world| hostile::run_one("quota", world)).with_foundings(),
    scenario("rescue", |world| hostile::run_one("rescue", world)).in_ci(&["flag,aged,forwarded,tenant"]),
    scenario("restored", |world| hostile::run_one("restored", world)).in_ci(&["tls,user,flag,restored,aged,tenant"]),
    scenario("wiped", |world| hostile::run_one("wiped", world)).not(&[ONLY_ROOT]),
    scenario("prefix-history", prefix::history),
    scenario("prefix-undo", prefix::undo).with_foundings(),
    scenario("disasters", recovery::disasters).not(&[
        (SECURED, "it has users of its own, and its writer has no TLS"),
        OWN_ADDRESSES,
        ONLY_ROOT,
    ]),
    scenario("undo", undo_from_snapshot::on_dolmen).in_ci(&["password,user,migrated,aged,balancer"]).not(&[ALL_KEYS]),
    scenario("undo-on-etcd", undo_from_snapshot::on_etcd).not(&[ONLY_ETCD, ALL_KEYS]),
    scenario("undo-revisions", undo_from_snapshot::from_revisions).not(&[ONLY_ETCD, ONLY_A_CLIENT, ALL_KEYS]),
    scenario("shadow-cut-off", |world| shadow::run_one("client-cut-off-3.6", world)).not(SHADOW),
    scenario("shadow-faults", |world| shadow::run_one("faults-3.6", world)).not(&[
        ONLY_ETCD,
        ONLY_A_CLIENT,
        NO_CREDENTIALS,
        (ROUTES, "its `endpoint status --cluster` needs the advertised URLs, as with etcdctl"),
    ]),
    scenario("shadow-undo", |world| shadow::run_one("undo-3.6", world)).not(SHADOW),
    scenario("doctor-backups", |world| doctor::run_one("backups", world))
        .in_ci(&["tls,user,flag,migrated,aged"])
        .not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-clients", |world| doctor::run_one("clients", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-endpoints", |world| doctor::run_one("endpoints", world)).not(&[
        (SECURED, "its faults are those of plain ports; the group `tls` has the others"),
        OWN_ADDRESSES,
        ONLY_ROOT,
    ]),
    scenario("doctor-etcd", |world| doctor::run_one("etcd", world)).not(&[
        ONLY_ETCD,
        ONLY_A_CLIENT,
        OWN_ADDRESSES,
        ONLY_ROOT,
    ]),
    scenario("doctor-flags", |world| doctor::run_one("flags", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-histories", |world| doctor::run_one("histories", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-kubernetes", |world| doctor::run_one("kubernetes", world))
        .in_ci(&["mount"])
        .not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-machine", |world| doctor::run_one("machine", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-membership", |world| doctor::run_one("membership", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-migration", |world| doctor::run_one("migration", world)).not(&[
        ONLY_ETCD,
        OWN_ADDRESSES,
        ONLY_ROOT,
    ]),
    scenario("doctor-outages", |world| doctor::run_one("outages", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-requests", |world| doctor::run_one("requests", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-restarts", |world| doctor::run_one("restarts", world))
        .in_ci(&["tls,user,restored"])
        .not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-restores", |world| doctor::run_one("restores", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-space", |world| doctor::run_one("space", world)).not(&[OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-starts", |world| doctor::run_one("starts", world)).not(&[OWN_USERS, OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-tenants", |world| doctor::run_one("tenants", world)).not(&[OWN_USERS, OWN_ADDRESSES, ONLY_ROOT]),
    scenario("doctor-users", |world| doctor::run_one("users", world)).not(&[OWN_USERS, OWN_ADDRESSES, ONLY_ROOT]),
];
