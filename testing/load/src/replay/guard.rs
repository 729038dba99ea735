//! Keeps the replay away from a store that is in use, and from endpoints that cannot serve it.

use std::time::Duration;

use bytes::Bytes;
use dolmen_proto::etcdserverpb as pb;

use super::api_server::{ApiServer, PODS};
use super::options::Options;
use crate::grpc::{self, Failure};

/// The revision of a store that nobody has written to.
const FIRST_REVISION: i64 = 1;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects `count` API servers to the endpoints in turn. Writes nothing.
///
/// The revision tells whether a store is new. Its keys do not: a proxy's namespace hides those of others, whose history
/// a compaction would still take.
///
/// # Errors
/// An endpoint does not answer, belongs to another cluster than the first, or has been written to.
pub async fn connect(options: &Options, count: usize) -> Result<Vec<ApiServer>, String> {
    let (mut servers, mut cluster) = (Vec::new(), None);
    for endpoint in options.endpoints.iter().cycle().take(count) {
        let (server, header) = grpc::within(CONNECT_TIMEOUT, header_of(endpoint)).await.map_err(|failure| {
            format!(
                "cannot read from {endpoint}: {failure}. Give the client port of a running cluster without TLS or \
                 authentication"
            )
        })?;
        if *cluster.get_or_insert(header.cluster_id) != header.cluster_id {
            return Err(format!("{} and {endpoint} belong to different clusters", options.endpoints[0]));
        }
        if header.revision != FIRST_REVISION && !options.force {
            return Err(format!(
                "{endpoint} is at revision {}, so its store has been used. The replay would overwrite keys below \
                 /registry/ and compact all history: give it a cluster with new data directories",
                header.revision
            ));
        }
        servers.push(server);
    }
    Ok(servers)
}

async fn header_of(endpoint: &str) -> Result<(ApiServer, pb::ResponseHeader), Failure> {
    let server = ApiServer::connect(endpoint).await?;
    let request = pb::RangeRequest { key: Bytes::from_static(b"/registry"), count_only: true, ..Default::default() };
    let response: pb::RangeResponse = server.resources[PODS].call("/etcdserverpb.KV/Range", &request).await?;
    Ok((server, response.header.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use http::{HeaderMap, HeaderValue, Response};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::spawn_local;

    use super::*;
    use crate::{on_this_thread, replay};

    /// A cluster's id, and its revision.
    type Store = (u64, i64);

    /// Answers every call with an empty range, which fails a transaction.
    async fn serve(socket: TcpStream, (cluster_id, revision): Store, wrote: Rc<Cell<bool>>) {
        let header = Some(pb::ResponseHeader { cluster_id, revision, ..Default::default() });
        let answer = grpc::framed(&pb::RangeResponse { header, ..Default::default() }).freeze();
        let (mut connection, mut requests) = (h2::server::handshake(socket).await.unwrap(), Vec::new());
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            wrote.set(wrote.get() || !request.uri().path().ends_with("/Range"));
            // Dropping a request would reset its stream.
            requests.push(request);
            let (mut body, mut trailers) = (respond.send_response(Response::new(()), false).unwrap(), HeaderMap::new());
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            body.send_data(answer.clone(), false).unwrap();
            body.send_trailers(trailers).unwrap();
        }
    }

    /// Returns the error of a replay on these stores, and whether it did anything but read.
    fn replay_on(stores: &'static [Store], flag: &'static str) -> (String, bool) {
        let run = async move {
            let (wrote, mut endpoints) = (Rc::new(Cell::new(false)), Vec::new());
            for store in stores {
                let (listener, wrote) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), wrote.clone());
                endpoints.push(listener.local_addr().unwrap().to_string());
                spawn_local(async move {
                    while let Ok((socket, _)) = listener.accept().await {
                        spawn_local(serve(socket, *store, wrote.clone()));
                    }
                });
            }
            let arguments = ["--endpoints", &endpoints.join(","), "--nodes=10", flag].map(str::to_owned);
            Ok((replay::run(&arguments).await.unwrap_err(), wrote.get()))
        };
        on_this_thread(run).unwrap()
    }

    #[test]
    fn a_used_store_is_left_alone() {
        for flag in ["--keep-going", "--idle", "--fill-pods=1"] {
            let (error, wrote) = replay_on(&[(7, 1), (7, 2)], flag);
            assert!(!wrote && error.contains("is at revision 2"), "{error}");
        }
    }

    #[test]
    fn two_clusters_are_refused_even_with_force() {
        let (error, wrote) = replay_on(&[(7, 1), (8, 1)], "--force");
        assert!(!wrote && error.contains("different clusters"), "{error}");
    }

    #[test]
    fn a_new_store_is_filled_and_so_is_any_with_force() {
        for (error, wrote) in [replay_on(&[(7, 1)], "--keep-going"), replay_on(&[(7, 2)], "--force")] {
            assert!(wrote && error.starts_with("filling the store"), "{error}");
        }
    }
}
