//! The same port over TLS, and over a Unix socket.

use std::sync::Arc;

use dolmen_api::{Config, Listener, Mode, status};
use dolmen_net::{Bound, ConnectionLimit, ServerTls};
use dolmen_proto::etcdserverpb::{LeaseGrantRequest, RangeRequest, RangeResponse};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

use crate::client::Client;
use crate::member::TestMember;
use crate::users::{failed, with_users};

fn any() -> RangeRequest {
    RangeRequest { key: "a".into(), ..Default::default() }
}

/// A server's configuration, and clients that trust it and offer `alpn`.
fn tls() -> (ServerTls, impl Fn(&[&[u8]]) -> TlsConnector) {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    let certificate = made.cert.der().clone();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(dolmen_tls::provider());
    let mut server = rustls::ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)
        .unwrap();
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let connector = move |alpn: &[&[u8]]| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let mut client = rustls::ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        client.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        TlsConnector::from(Arc::new(client))
    };
    (ServerTls::from_config(server), connector)
}

#[tokio::test]
async fn one_port_speaks_tls_and_plain_grpc_and_http() {
    let member = TestMember::start();
    let (server, connector) = tls();
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let listener = Listener {
        socket: Bound::Tcp(socket),
        mode: Mode::GrpcAndHttp,
        plain: true,
        tls: Some(server),
        limit: ConnectionLimit::new(1000),
    };
    member.edge.as_ref().unwrap().listen(listener);
    let name = ServerName::try_from("localhost").unwrap();

    let stream = TcpStream::connect(address).await.unwrap();
    let stream = connector(&[b"h2"]).connect(name.clone(), stream).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let client = Client::over(stream).await;
    client.unary::<RangeResponse>("/etcdserverpb.KV/Range", &any()).await.unwrap();

    // Without ALPN, and offering HTTP/1.1 only.
    for alpn in [&[][..], &[&b"http/1.1"[..]][..]] {
        let stream = TcpStream::connect(address).await.unwrap();
        let mut stream = connector(alpn).connect(name.clone(), stream).await.unwrap();
        stream.write_all(b"GET /version HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut text = Vec::new();
        stream.read_to_end(&mut text).await.unwrap();
        assert!(text.starts_with(b"HTTP/1.1 200 OK\r\n"));
    }

    let plain = Client::connect(address).await;
    plain.unary::<RangeResponse>("/etcdserverpb.KV/Range", &any()).await.unwrap();
}

#[tokio::test]
async fn a_unix_socket_serves_as_well() {
    let member = TestMember::start();
    let dir = std::env::temp_dir().join(format!("dolmen-api-{}", std::process::id()));
    let _absent = std::fs::remove_file(&dir);
    let socket = std::os::unix::net::UnixListener::bind(&dir).unwrap();
    let listener = Listener {
        socket: Bound::Unix(socket),
        mode: Mode::Grpc,
        plain: true,
        tls: None,
        limit: ConnectionLimit::new(1000),
    };
    member.edge.as_ref().unwrap().listen(listener);
    let client = Client::over(UnixStream::connect(&dir).await.unwrap()).await;
    client.unary::<RangeResponse>("/etcdserverpb.KV/Range", &any()).await.unwrap();
    let odd = client.raw("/etcdserverpb.KV/Range", &[("content-type", "text/plain")], vec![]).await;
    assert_eq!(odd.status(), 415);
    // A gRPC-only listener does not serve HTTP/1.
    let mut stream = UnixStream::connect(&dir).await.unwrap();
    stream.write_all(b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut text = Vec::new();
    let _reset = stream.read_to_end(&mut text).await;
    assert!(text.is_empty());
    std::fs::remove_file(&dir).unwrap();
}

/// A server that asks for a certificate, and a client whose certificate has no common name.
fn mutual_tls_without_a_name() -> (ServerTls, TlsConnector) {
    let pair = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "monitoring");
    let certificate = params.self_signed(&pair).unwrap().der().clone();
    let key = PrivateKeyDer::try_from(pair.serialize_der()).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let provider = Arc::new(dolmen_tls::provider());
    let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.clone().into(), provider.clone());
    let server = rustls::ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(vec![certificate.clone()], key.clone_key())
        .unwrap();
    let client = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate], key)
        .unwrap();
    (ServerTls::from_config(server), TlsConnector::from(Arc::new(client)))
}

#[tokio::test]
async fn a_certificate_without_a_name_may_do_only_what_etcd_allows() {
    let mode = Mode::GrpcAndHttp;
    let member = TestMember::with(Config { client_cert_auth: true, bcrypt_cost: 4, ..Config::default() }, mode);
    let plain = Client::connect(member.address).await;
    with_users(&plain).await;
    let (server, connector) = mutual_tls_without_a_name();
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let limit = ConnectionLimit::new(1000);
    let listener = Listener { socket: Bound::Tcp(socket), mode, plain: false, tls: Some(server), limit };
    member.edge.as_ref().unwrap().listen(listener);
    let connect = async || {
        let stream = TcpStream::connect(address).await.unwrap();
        connector.connect(ServerName::try_from("localhost").unwrap(), stream).await.unwrap()
    };
    let client = Client::over(connect().await).await;
    let anonymous = Err(failed(&status::USER_EMPTY));

    for method in ["Maintenance/Status", "Maintenance/Alarm", "Cluster/MemberList", "Lease/LeaseLeases"] {
        let path = format!("/etcdserverpb.{method}");
        assert_eq!(client.unary::<()>(&path, &()).await, Ok(()), "{path}");
        assert_eq!(plain.unary::<()>(&path, &()).await, anonymous, "{path}");
    }
    let grant = LeaseGrantRequest { ttl: 60, id: 1 };
    assert_eq!(client.unary::<()>("/etcdserverpb.Lease/LeaseGrant", &grant).await, Ok(()));
    // All three requests have their key in the first field.
    for method in ["Range", "Put", "DeleteRange"] {
        let answer = client.unary::<()>(&format!("/etcdserverpb.KV/{method}"), &any()).await;
        assert_eq!(answer, Err(failed(&status::PERMISSION_DENIED)), "{method}");
    }
    for path in [
        "/etcdserverpb.Auth/UserList",
        "/etcdserverpb.Maintenance/Defragment",
        "/dolmen.v1.History/Coverage",
        "/dolmen.v1.History/Announce",
        "/dolmen.v1.Inspect/Recent",
        "/dolmen.v1.Inspect/Children",
    ] {
        assert_eq!(client.unary::<()>(path, &()).await, anonymous, "{path}");
    }

    let mut json = connect().await;
    json.write_all(b"POST /v3/maintenance/status HTTP/1.0\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
    let mut answer = String::new();
    json.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains("user name is empty"), "{answer}");
}
