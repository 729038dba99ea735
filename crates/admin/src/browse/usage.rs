//! Helps to present which keys fill the store.

use dolmen_client::history::KeyGroup;
use dolmen_client::{Client, Error, Get};
use dolmen_kubernetes::Layout;

/// Whether the store contains objects of Kubernetes.
pub async fn has_kubernetes(client: &Client) -> Result<bool, Error> {
    for (key, range_end) in Layout::default().ranges() {
        let first = Get::new(key).range_end(range_end).limit(1).keys_only(true).on(client).await;
        if !first?.kvs.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Changes per second; `None` if the server does not know the period of the count.
pub fn rate(group: &KeyGroup, window: i64) -> Option<f64> {
    (window > 0).then(|| group.changes as f64 * 1000.0 / window as f64)
}
