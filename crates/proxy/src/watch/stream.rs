//! A client's `Watch` call: its requests go to the hub, and its queue to the connection.

use std::sync::Arc;

use bytes::BytesMut;
use dolmen_grpc::Status;
use dolmen_grpc::body::Emitter;
use dolmen_grpc::frame::{MessageReader, put_prefix};
use dolmen_proto::etcdserverpb::watch_create_request::FilterType;
use dolmen_proto::etcdserverpb::watch_request::RequestUnion;
use dolmen_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName};
use prost::Message as _;
use tokio::sync::Notify;

use super::Watches;
use super::hub::{Identity, Query, StreamId};
use super::queue::Response;
use crate::namespace::decode;
use crate::upstream::VIA;

/// The metadata that is forwarded, and that watchers must have in common to be merged.
static IDENTITY: [HeaderName; 4] =
    [HeaderName::from_static("token"), AUTHORIZATION, HeaderName::from_static("hasleader"), VIA];
/// Events larger than this many bytes are sent without a copy.
const MAX_COPIED: usize = 16 << 10;

/// A stream in the hub; dropping it removes its watchers.
pub struct Stream {
    watches: Arc<Watches>,
    id: StreamId,
    identity: Identity,
    wake: Arc<Notify>,
}

impl Watches {
    /// Opens a stream for a call with this metadata.
    pub fn open(self: &Arc<Self>, metadata: &HeaderMap) -> Stream {
        let values =
            |name: &'static HeaderName| metadata.get_all(name).iter().map(|value| (name.clone(), value.clone()));
        let (mut state, wake) = (self.state.lock(), Arc::new(Notify::new()));
        let id = state.mux.hub.open();
        state.streams.insert(id, wake.clone());
        Stream { watches: self.clone(), id, identity: IDENTITY.iter().flat_map(values).collect(), wake }
    }
}

impl Stream {
    /// Serves the call until the client leaves or the stream ends.
    pub async fn serve(self, mut requests: MessageReader, emitter: &Emitter) -> Result<(), Status> {
        // A client that has closed its side still gets responses.
        let mut is_open = true;
        loop {
            let reads = is_open && !self.watches.with(|hub| hub.is_creating(self.id));
            tokio::select! {
                responses = self.next() => send(responses?, emitter).await,
                request = requests.next(), if reads => {
                    match request? {
                        Some(request) => self.request(decode(request)?),
                        None => is_open = false,
                    }
                    // Many requests may have arrived at once, and each may concern all watchers of the stream.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    fn request(&self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(&create),
            Some(RequestUnion::CancelRequest(cancel)) => self.watches.with(|hub| hub.cancel(self.id, cancel.watch_id)),
            Some(RequestUnion::ProgressRequest(_)) => self.watches.with(|hub| hub.request_progress(self.id)),
            // As in etcd, unknown kinds of requests are ignored.
            None => {}
        }
    }

    /// Begins to create a watcher. The previous creation must have been answered.
    pub fn create(&self, create: &WatchCreateRequest) {
        let namespace = &self.watches.upstream.namespace;
        let filters = [FilterType::Noput, FilterType::Nodelete].map(i32::from);
        let request = WatchCreateRequest {
            // An empty key means the smallest one.
            key: namespace.key(if create.key.is_empty() { &[0][..] } else { &create.key[..] }),
            range_end: namespace.end(&create.range_end),
            filters: filters.into_iter().filter(|filter| create.filters.contains(filter)).collect(),
            start_revision: 0,
            watch_id: 0,
            ..*create
        };
        let query = Query { identity: self.identity.clone(), request };
        // All negative revisions mean the same. Clamp them to -1, because the hub does arithmetic with the value.
        self.watches.with(|hub| hub.create(self.id, query, create.start_revision.max(-1), create.watch_id));
    }

    /// Waits for some responses. Cancel-safe.
    ///
    /// # Errors
    /// The stream has ended.
    pub async fn next(&self) -> Result<Vec<Response>, Status> {
        loop {
            self.wake.notified().await;
            let responses = self.watches.with(|hub| hub.take(self.id))?;
            if !responses.is_empty() {
                return Ok(responses);
            }
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.watches.with(|hub| hub.close(self.id));
        self.watches.state.lock().streams.remove(&self.id);
    }
}

async fn send(responses: Vec<Response>, emitter: &Emitter) {
    let mut piece = BytesMut::new();
    for Response { head, events } in responses {
        put_prefix(&mut piece, head.encoded_len() + events.len());
        head.encode(&mut piece).expect("the buffer grows");
        if events.len() > MAX_COPIED {
            emitter.send(piece.split().freeze()).await;
            emitter.send(events).await;
        } else {
            piece.extend_from_slice(&events);
        }
    }
    emitter.send(piece.freeze()).await;
}
