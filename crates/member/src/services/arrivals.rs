//! Lets the state machine give times to the entries of etcd's members, which carry none. The time of arrival is only right
//! while this member is up to date, which a linearizable read proves.

use std::time::Duration;

use dolmen_env::RealClock;

use super::Services;

const INTERVAL: Duration = Duration::from_millis(400);

/// Runs until the member stops. It makes no reads while all members run Dolmen.
pub async fn run(services: Services) {
    let node = &services.node;
    loop {
        let (asked, unix_millis) = (RealClock::mono(), RealClock::unix_millis());
        if (node.has_etcd_member() || node.mirrors()) && services.read_index().await.is_ok() {
            node.times().confirm(asked, unix_millis, (node.revision(), RealClock::unix_millis()));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
