//! TLS tunnels for the test's clients, which speak only plain text.

pub use dolmen_harness::certificates::Authority;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Returns an address whose connections go to the local `port` over TLS, until this process ends.
pub fn tunnel(authority: &Authority, port: u16, protocol: &str, user: Option<&str>) -> Result<String> {
    let connector = TlsConnector::from(authority.client(protocol, user)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?.to_string();
    let accept = async move {
        while let Ok((client, _)) = listener.accept().await {
            // The client sees an error as a closed connection.
            tokio::spawn(forward(client, port, connector.clone()));
        }
    };
    std::thread::spawn(move || runtime.block_on(accept));
    Ok(address)
}

async fn forward(mut client: TcpStream, port: u16, connector: TlsConnector) -> Result {
    let server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut server = connector.connect("localhost".try_into()?, server).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
