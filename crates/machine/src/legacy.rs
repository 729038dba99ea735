//! Requests that etcd 3.5 still writes to its log in the format of version 2: a member's attributes and the cluster version.
//! They are converted to the requests that later releases write. Requests of clients of the v2 API are only recognized.

use bytes::Bytes;
use dolmen_proto::etcdserverpb::InternalRaftRequest;
use dolmen_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use prost::Message;

use crate::{Member, lenient};

/// The relevant fields of `etcdserverpb.Request` in version 2.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct V2Request {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub method: String,
    #[prost(bytes = "vec", tag = "3")]
    pub path: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub val: Vec<u8>,
    /// Always encoded, which is why no such request can be read as one of version 3.
    #[prost(bool, required, tag = "5")]
    pub dir: bool,
    #[prost(bytes = "vec", tag = "6")]
    pub prev_value: Vec<u8>,
    #[prost(uint64, tag = "7")]
    pub prev_index: u64,
    #[prost(bool, tag = "12")]
    pub recursive: bool,
}

impl V2Request {
    /// Decodes a request that reads, writes or expires keys of the v2 API.
    pub(crate) fn of_client(data: &[u8]) -> Option<Self> {
        let request = Self::decode(data).ok().filter(|request| !request.path.starts_with(b"/0/"))?;
        (request.writes() || ["QGET", "SYNC"].contains(&request.method.as_str())).then_some(request)
    }

    pub(crate) fn writes(&self) -> bool {
        ["PUT", "POST", "DELETE"].contains(&self.method.as_str())
    }
}

/// Whether a normal entry concerns keys of the v2 API. The machine skips it.
pub fn is_v2_request(data: &[u8]) -> bool {
    V2Request::of_client(data).is_some()
}

/// A member from its id in hexadecimal, and some of its other fields as JSON.
pub(crate) fn member_with(hex: &str, fields: &str) -> Option<Member> {
    let mut fields: serde_json::Value = serde_json::from_str(fields).ok()?;
    fields.as_object_mut()?.insert("id".into(), u64::from_str_radix(hex, 16).ok()?.into());
    serde_json::from_value(fields).ok()
}

/// Decodes the request in a normal entry, in any of etcd's formats.
///
/// # Errors
/// The bytes are not a request.
pub fn decode_request(data: &Bytes) -> Result<Box<InternalRaftRequest>, prost::DecodeError> {
    // Decoded in place, because the struct has fields for all kinds of requests and is slow to move.
    let mut request = Box::<InternalRaftRequest>::default();
    match request.merge(data.clone()) {
        Ok(()) => Ok(request),
        // The lenient decoder would mistake some v2 requests for a put.
        Err(error) if is_v2_request(data) => Err(error),
        Err(error) => v2_request(data).or_else(|| lenient::decode(data)).map(Box::new).ok_or(error),
    }
}

fn v2_request(data: &[u8]) -> Option<InternalRaftRequest> {
    let old = V2Request::decode(data).ok()?;
    if old.method != "PUT" {
        return None;
    }
    let mut request = InternalRaftRequest { id: old.id, ..InternalRaftRequest::default() };
    let (path, value) = (String::from_utf8(old.path).ok()?, String::from_utf8(old.val).ok()?);
    if path == "/0/version" {
        request.cluster_version_set = Some(ClusterVersionSetRequest { ver: value });
        return Some(request);
    }
    let member = member_with(path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?, &value)?;
    let member_id = member.id.get();
    let attributes = Attributes { name: member.name, client_urls: member.client_urls };
    request.cluster_member_attr_set =
        Some(ClusterMemberAttrSetRequest { member_id, member_attributes: Some(attributes) });
    Some(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(path: &str, val: &str) -> Bytes {
        V2Request { id: 7, method: "PUT".into(), path: path.into(), val: val.into(), ..Default::default() }
            .encode_to_vec()
            .into()
    }

    #[test]
    fn version_2_requests_are_converted_to_their_replacements() {
        let request = decode_request(&put("/0/version", "3.5.0")).expect("known");
        assert_eq!((request.id, request.cluster_version_set.expect("set").ver), (7, "3.5.0".to_owned()));
        let attributes = r#"{"name":"n","clientURLs":["http://a:1"]}"#;
        let request = decode_request(&put("/0/members/8e9e05c52164694d/attributes", attributes)).expect("known");
        let set = request.cluster_member_attr_set.expect("set");
        assert_eq!(set.member_id, 0x8e9e_05c5_2164_694d);
        let attributes = set.member_attributes.expect("set");
        assert_eq!((attributes.name.as_str(), attributes.client_urls.len()), ("n", 1));
    }

    #[test]
    fn other_version_2_requests_are_not_understood() {
        for data in [put("/1/some/key", "v"), put("/0/members/x/attributes", "{}"), put("/0/members/1/attributes", "[")]
        {
            assert!(decode_request(&data).is_err());
        }
        let mut get = V2Request { id: 7, method: "GET".into(), path: "/0/version".into(), ..Default::default() };
        assert!(decode_request(&get.encode_to_vec().into()).is_err());
        get.path.clear();
        assert!(decode_request(&InternalRaftRequest::default().encode_to_vec().into()).is_ok());
    }
}
