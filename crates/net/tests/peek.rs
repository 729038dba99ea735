//! Looks at the first bytes of a connection.

use std::time::Duration;

use dolmen_net::Stream;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

/// A TLS handshake record that ends with `needle`.
fn record() -> Vec<u8> {
    [&[0x16, 3, 1, 6, 0][..], &[0; 0x600 - 6], b"needle"].concat()
}

#[tokio::test]
async fn a_tls_record_that_arrives_in_two_parts_is_searched_whole() {
    for cut in [1, 4, 1448] {
        let (mut client, server) = UnixStream::pair().expect("sockets");
        let (server, record) = (Stream::Unix(server), record());
        client.write_all(&record[..cut]).await.expect("written");
        let send_rest = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            client.write_all(&record[cut..]).await.expect("written");
        };
        let (found, ()) = tokio::join!(server.first_bytes_contain(&["other", "needle"]), send_rest);
        assert!(found.expect("readable"), "cut at {cut}");
    }
}

#[tokio::test]
async fn the_wait_for_the_rest_of_a_record_ends() {
    let (mut client, server) = UnixStream::pair().expect("sockets");
    client.write_all(&record()[..100]).await.expect("written");
    assert!(!Stream::Unix(server).first_bytes_contain(&["needle"]).await.expect("readable"));
}
