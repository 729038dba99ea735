//! The scenarios that take settings.

use dolmen_harness::setting::Value;

use super::{Limit, Limits, ONLY_ETCD, SECURED};
use crate::hostile::{self, World};
use crate::run::Result;
use crate::{doctor, recovery, undo_from_snapshot};

pub struct Scenario {
    pub name: &'static str,
    /// Whether CI runs it.
    pub quick: bool,
    pub cannot: Limits,
    /// Returns the measurements in one line.
    pub run: fn(&World) -> Result<String>,
}

impl Scenario {
    const fn not(self, limits: &'static [Limit]) -> Self {
        Self { cannot: Limits(limits), ..self }
    }
}

const fn quick(name: &'static str, run: fn(&World) -> Result<String>) -> Scenario {
    Scenario { name, quick: true, cannot: Limits::NONE, run }
}

const fn slow(name: &'static str, run: fn(&World) -> Result<String>) -> Scenario {
    Scenario { quick: false, ..quick(name, run) }
}

const OWN_USERS: Limit =
    (SECURED, "it turns users on itself, and needs a client without a certificate; the group `identity` has TLS");
const ONLY_A_CLIENT: Limit = (
    &[Value::User, Value::Flag, Value::Mount, Value::Link],
    "Dolmen is only a client of etcd here, and sees neither its user nor its log",
);

pub const SCENARIOS: &[Scenario] = &[
    slow("archive", |world| hostile::run_one("archive", world)),
    slow("bit-rot", |world| hostile::run_one("bit-rot", world)),
    slow("data-moved", |world| hostile::run_one("data-moved", world)),
    slow("disk-exhausted", |world| hostile::run_one("disk-exhausted", world)),
    slow("disk-full", |world| hostile::run_one("disk-full", world)),
    slow("disk-full-beside-others", |world| hostile::run_one("disk-full-beside-others", world)),
    quick("divergent", |world| hostile::run_one("divergent", world)),
    slow("growing", |world| hostile::run_one("growing", world)),
    slow("quota", |world| hostile::run_one("quota", world)),
    quick("rescue", |world| hostile::run_one("rescue", world)),
    quick("restored", |world| hostile::run_one("restored", world)),
    slow("wiped", |world| hostile::run_one("wiped", world)),
    slow("disasters", recovery::disasters).not(&[(SECURED, "it has users of its own, and its writer has no TLS")]),
    quick("undo", undo_from_snapshot::on_dolmen),
    slow("undo-on-etcd", undo_from_snapshot::on_etcd).not(&[ONLY_ETCD]),
    slow("undo-revisions", undo_from_snapshot::from_revisions).not(&[ONLY_ETCD, ONLY_A_CLIENT]),
    quick("doctor-backups", |world| doctor::run_one("backups", world)),
    slow("doctor-clients", |world| doctor::run_one("clients", world)),
    slow("doctor-endpoints", |world| doctor::run_one("endpoints", world))
        .not(&[(SECURED, "its faults are those of plain ports; the group `tls` has the others")]),
    slow("doctor-etcd", |world| doctor::run_one("etcd", world)).not(&[ONLY_ETCD, ONLY_A_CLIENT]),
    slow("doctor-flags", |world| doctor::run_one("flags", world)),
    slow("doctor-histories", |world| doctor::run_one("histories", world)),
    quick("doctor-kubernetes", |world| doctor::run_one("kubernetes", world)),
    slow("doctor-machine", |world| doctor::run_one("machine", world)),
    slow("doctor-membership", |world| doctor::run_one("membership", world)),
    slow("doctor-migration", |world| doctor::run_one("migration", world)).not(&[ONLY_ETCD]),
    slow("doctor-outages", |world| doctor::run_one("outages", world)),
    slow("doctor-requests", |world| doctor::run_one("requests", world)),
    quick("doctor-restarts", |world| doctor::run_one("restarts", world)),
    slow("doctor-restores", |world| doctor::run_one("restores", world)),
    slow("doctor-space", |world| doctor::run_one("space", world)),
    slow("doctor-starts", |world| doctor::run_one("starts", world)).not(&[OWN_USERS]),
    slow("doctor-tenants", |world| doctor::run_one("tenants", world)).not(&[OWN_USERS]),
    slow("doctor-users", |world| doctor::run_one("users", world)).not(&[OWN_USERS]),
];
