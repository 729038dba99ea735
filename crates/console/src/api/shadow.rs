//! The API call for the report of a shadow: a Dolmen server that follows an etcd cluster and compares its data.

use dolmen_admin::shadow::{membership, report};
use serde_json::Value;

use super::Outcome;
use crate::session::{Session, TIMEOUT};

/// `null` if no shadow answers at the console's endpoints.
pub async fn report(session: &Session) -> Outcome {
    let members = session.members().await?;
    let mut shadows = members.view.members.iter().filter(|member| membership::is_shadow(&member.listed));
    let Some(shadow) = shadows.find_map(|member| member.verified().ok()) else { return Ok(Value::Null) };
    let client = shadow.client.with_timeout(Some(TIMEOUT));
    let Some(found) = client.inspect_describe().await?.shadow else { return Ok(Value::Null) };
    Ok(report::json(&found, &report::problems(&client, &found).await))
}
