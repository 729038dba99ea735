//! Reads etcd's v2 store, which is the data of its raft snapshots: a tree as JSON, with the membership below `/0`, the keys
//! of the v2 API below `/1`, and its users and roles below `/2`.

use std::collections::{BTreeMap, BTreeSet};

use dolmen_proto::raftpb::{Entry, EntryType};
use dolmen_types::MemberId;
use serde::Deserialize;

use crate::legacy::{V2Request, member_with};
use crate::{Member, Membership};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Node {
    path: String,
    value: String,
    /// `None` for a key.
    children: Option<BTreeMap<String, Node>>,
}

impl Node {
    fn root(json: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Store {
            #[serde(rename = "Root")]
            root: Node,
        }
        serde_json::from_slice::<Store>(json).ok().map(|store| store.root)
    }

    fn child(&self, name: &str) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }

    fn children(&self) -> impl Iterator<Item = (&String, &Self)> {
        self.children.iter().flatten()
    }
}

/// The members and the removed members; `None` if `json` is not a store that has them.
pub(crate) fn membership(json: &[u8]) -> Option<Membership> {
    let root = Node::root(json)?;
    let cluster = root.child("0")?;
    let id = |hex: &str| MemberId::new(u64::from_str_radix(hex, 16).ok()?);
    let mut found = Membership::default();
    for (hex, node) in cluster.child("members")?.children() {
        let mut member = member_with(hex, &node.child("raftAttributes")?.value)?;
        if let Some(attributes) = node.child("attributes") {
            let Member { name, client_urls, .. } = member_with(hex, &attributes.value)?;
            (member.name, member.client_urls) = (name, client_urls);
        }
        found.members.insert(member.id, member);
    }
    for (hex, _) in cluster.child("removed_members").into_iter().flat_map(Node::children) {
        found.removed.insert(id(hex)?);
    }
    Some(found)
}

/// The keys, users and roles of the v2 API that may exist after `entries` were applied to the store `json`. Conditions and
/// expiry are not evaluated: in doubt, a key exists.
pub fn v2_keys(json: &[u8], entries: &[Entry]) -> Vec<String> {
    let mut paths = BTreeSet::new();
    let mut pending = Vec::from_iter(Node::root(json));
    while let Some(node) = pending.pop() {
        match node.children {
            Some(children) => pending.extend(children.into_values()),
            None => drop(paths.insert(node.path)),
        }
    }
    let normal = entries.iter().filter(|entry| entry.r#type == EntryType::EntryNormal as i32);
    for request in normal.filter_map(|entry| V2Request::of_client(&entry.data)) {
        let path = String::from_utf8_lossy(&request.path).into_owned();
        match request.method.as_str() {
            "PUT" if !request.dir => drop(paths.insert(path)),
            "POST" => drop(paths.insert(path + "/*")),
            // The root cannot be deleted.
            "DELETE" if request.prev_value.is_empty() && request.prev_index == 0 && path != "/1" => {
                paths.remove(&path);
                if request.recursive {
                    paths.extract_if(format!("{path}/")..format!("{path}0"), |_| true).for_each(drop);
                }
            }
            _ => {}
        }
    }
    let of_clients = |path: &&String| ["/1/", "/2/users/", "/2/roles/"].iter().any(|dir| path.starts_with(dir));
    paths.iter().filter(of_clients).map(|path| path[2..].to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_key_counts_until_it_is_certainly_deleted() {
        let store = br#"{"Root":{"Children":{"0":{"Children":{"version":{"Path":"/0/version"}}},
            "1":{"Children":{"d":{"Children":{"k":{"Path":"/1/d/k"}}},"empty":{"Path":"/1/empty","Children":{}}}},
            "2":{"Children":{"enabled":{"Path":"/2/enabled"}}}}}}"#;
        let request =
            |method: &str, path: &str| V2Request { method: method.into(), path: path.into(), ..Default::default() };
        for (request, left) in [
            (request("QGET", "/1/x"), "/d/k"),
            (request("PUT", "/1/_hidden"), "/_hidden /d/k"),
            (request("PUT", "/2/users/u"), "/d/k /users/u"),
            (request("POST", "/1/queue"), "/d/k /queue/*"),
            (request("DELETE", "/1/d/k"), ""),
            (request("DELETE", "/1/d"), "/d/k"),
            (V2Request { recursive: true, ..request("DELETE", "/1/d") }, ""),
            (V2Request { recursive: true, ..request("DELETE", "/1") }, "/d/k"),
            (V2Request { prev_index: 3, ..request("DELETE", "/1/d/k") }, "/d/k"),
        ] {
            let entry = Entry { data: request.encode_to_vec().into(), ..Entry::default() };
            assert_eq!(v2_keys(store, &[entry]).join(" "), left, "{request:?}");
        }
    }
}
