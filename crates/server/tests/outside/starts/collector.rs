//! As much of an OpenTelemetry collector as takes spans.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes, BytesMut};
use dolmen_proto::otlp::{ExportTraceServiceRequest, ResourceSpans};
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use prost::Message;
use tokio::net::TcpListener;

/// Runs until the test's process ends.
pub struct Collector {
    pub address: SocketAddr,
    received: Arc<Mutex<Vec<ResourceSpans>>>,
}

impl Collector {
    pub fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let address = listener.local_addr().expect("bound");
        let received = Arc::<Mutex<Vec<ResourceSpans>>>::default();
        let to = received.clone();
        std::thread::spawn(move || runtime.block_on(serve(listener, to)));
        Self { address, received }
    }

    /// All that came.
    pub fn received(&self) -> Vec<ResourceSpans> {
        self.received.lock().expect("no panic").clone()
    }
}

async fn serve(listener: TcpListener, to: Arc<Mutex<Vec<ResourceSpans>>>) {
    while let Ok((socket, _)) = listener.accept().await {
        let mut connection = h2::server::handshake(socket).await.expect("HTTP/2");
        while let Some(Ok((request, answer))) = connection.accept().await {
            assert_eq!(request.uri().path(), "/opentelemetry.proto.collector.trace.v1.TraceService/Export");
            let to = to.clone();
            // The connection has to be polled while the body comes.
            tokio::spawn(async move {
                let spans = export(request.into_body()).await.resource_spans;
                to.lock().expect("no panic").extend(spans);
                respond(answer);
            });
        }
    }
}

/// Answers that all is taken: an empty message.
fn respond(mut answer: SendResponse<Bytes>) {
    let head = Response::builder().header("content-type", "application/grpc").body(()).expect("fine");
    let mut stream = answer.send_response(head, false).expect("a client that waits");
    stream.send_data(Bytes::from_static(&[0; 5]), false).expect("a client that waits");
    let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    stream.send_trailers(HeaderMap::from_iter([status])).expect("a client that waits");
}

async fn export(mut body: RecvStream) -> ExportTraceServiceRequest {
    let mut message = BytesMut::new();
    while let Some(data) = body.data().await {
        let data = data.expect("a whole request");
        body.flow_control().release_capacity(data.len()).expect("what was taken");
        message.extend_from_slice(&data);
    }
    // Not compressed, and its length.
    message.advance(5);
    ExportTraceServiceRequest::decode(message).expect("a request")
}
