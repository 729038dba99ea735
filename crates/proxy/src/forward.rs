//! Calls that are forwarded one to one. Dropping one of these futures cancels the call upstream.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dolmen_client::Forwarder;
use dolmen_grpc::body::Emitter;
use dolmen_grpc::frame;
use dolmen_grpc::{Code, Deadline, Status};
use dolmen_proto::etcdserverpb as pb;
use http::HeaderMap;
use prost::Message as _;

use crate::methods::{Keys, LEASE_REVOKE, LEASE_TIME_TO_LIVE, Method};
use crate::namespace::decode;
use crate::upstream::{Upstream, next_held, status};

const SHARED_LEASE: Status =
    Status::new(Code::PermissionDenied, "dolmen: the lease has keys outside the proxy's namespace");

/// A client's call.
pub struct Call {
    pub upstream: Arc<Upstream>,
    pub path: String,
    pub method: &'static Method,
    /// The client's token, `hasleader`, and whatever else it has sent.
    pub metadata: HeaderMap,
    pub deadline: Deadline,
}

impl Call {
    /// Forwards a request, and returns the response.
    pub async fn unary(&self, request: Bytes) -> Result<Bytes, Status> {
        if self.path == LEASE_REVOKE && self.upstream.namespace.confines() {
            self.check_lease(decode::<pb::LeaseRevokeRequest>(request.clone())?.id).await?;
        }
        let request = self.add_namespace(request)?;
        self.remove_namespace(self.upstream.unary(&self.path, &self.metadata, self.deadline, &request).await?)
    }

    /// Refuses to revoke a lease if that would delete keys outside the namespace.
    async fn check_lease(&self, id: i64) -> Result<(), Status> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true }.encode_to_vec();
        let lease = self.upstream.unary(LEASE_TIME_TO_LIVE, &self.metadata, self.deadline, &request).await?;
        let keys = decode::<pb::LeaseTimeToLiveResponse>(lease)?.keys;
        if keys.iter().all(|key| self.upstream.namespace.contains(key)) { Ok(()) } else { Err(SHARED_LEASE) }
    }

    /// Forwards a request, and its responses as fast as the client takes them.
    pub async fn stream(&self, request: Bytes, emitter: &Emitter) -> Result<(), Status> {
        let (request, forwarder) = (self.add_namespace(request)?, self.upstream.forwarder());
        let mut responses =
            forwarder.call(&self.path, &self.metadata, self.deadline, &request).await.map_err(status)?;
        loop {
            // While the client does not read, up to one flow-control window of further responses arrives. The budget is
            // smaller than the connection's window, so such streams are refused before they could block the connection.
            let mut hold = self.upstream.budget.hold();
            let Some(response) = next_held(&mut responses, &mut hold, Forwarder::WINDOW).await? else { return Ok(()) };
            let response = framed(&self.remove_namespace(response)?);
            emitter.send(response).await;
        }
    }

    /// Adds the namespace to a request.
    pub fn add_namespace(&self, message: Bytes) -> Result<Bytes, Status> {
        let namespace = &self.upstream.namespace;
        match self.method.keys {
            Keys::Rewritten { request, .. } if namespace.confines() => request(namespace, message),
            Keys::Unconfined if namespace.confines() => Err(Status::owned(
                Code::PermissionDenied,
                format!("dolmen: a proxy with a namespace does not forward {}; call a member directly", self.path),
            )),
            _ => Ok(message),
        }
    }

    /// Removes the namespace from a response.
    pub fn remove_namespace(&self, message: Bytes) -> Result<Bytes, Status> {
        let namespace = &self.upstream.namespace;
        match self.method.keys {
            Keys::Rewritten { response, .. } if namespace.confines() => response(namespace, message),
            _ => Ok(message),
        }
    }
}

/// A message with its gRPC prefix.
pub fn framed(message: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(frame::PREFIX + message.len());
    frame::put_prefix(&mut framed, message.len());
    framed.extend_from_slice(message);
    framed.freeze()
}
