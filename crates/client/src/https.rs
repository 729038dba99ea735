//! Connections for protocols other than gRPC.

use std::path::Path;
use std::sync::Arc;

use dolmen_dial::os_text;
use dolmen_tls::{Certificate, Pem};
use dolmen_types::url::without_zone;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::config::Tls;
use crate::dial::{DIALER, Failure};
use crate::error::Error;
use crate::tls;

/// Connects to `host:port` without TLS; without a host, to localhost.
///
/// # Errors
/// The connection cannot be made; worded as in Go.
pub async fn connect(address: &str) -> Result<TcpStream, Error> {
    DIALER.connect(address).await.map_err(|error| Error::client(Failure::from(error).1))
}

impl Tls {
    /// Reads the configured files, to find mistakes before connecting.
    ///
    /// # Errors
    /// A file cannot be read or contains no certificate or key; worded as in Go.
    pub fn check(&self) -> Result<(), Error> {
        tls::check(self)
    }

    /// The certificates in the files of the client and of its authorities, without those that cannot be read.
    pub fn certificates(&self) -> Vec<(&Path, Certificate)> {
        let mut found = Vec::new();
        for path in [&self.cert_file, &self.ca_file].into_iter().flatten() {
            let sections = Pem::parse(&dolmen_tls::read_credentials(path).unwrap_or_default()).sections;
            let parsed = sections.iter().filter_map(|section| Certificate::parse(&section.der));
            found.extend(parsed.map(|certificate| (path.as_path(), certificate)));
        }
        found
    }

    /// Connects to `host:port` for HTTP/1.1, which members serve on the same port as gRPC.
    ///
    /// # Errors
    /// The errors of [`Tls::check`]; the connection cannot be made; the handshake fails.
    pub async fn connect(&self, address: &str) -> Result<TlsStream<TcpStream>, Error> {
        let mut config = tls::client_config(self)?;
        config.alpn_protocols.clear();
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let host = if host.is_empty() { "localhost" } else { without_zone(host) };
        let name = self.only_name().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(|error| Error::client(error.to_string()))?;
        let stream = connect(address).await?;
        let handshake_result = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        handshake_result.map_err(|error| Error::client(os_text(&error)))
    }
}
