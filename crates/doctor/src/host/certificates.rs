//! The member's TLS files: whether they can be loaded, and whether the other side of a connection would accept them.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dolmen_client::{Certificate, Tls};
use dolmen_host::address::host;
use dolmen_host::certificates::{certificates_in, missing_intermediate, server_fault};
use dolmen_host::files::tail;
use dolmen_host::setup::CREDENTIALS;
use dolmen_host::{Local, host_root};
use dolmen_tls::Pem;
use dolmen_types::conditions::CertificateFault;

use crate::observations::is_tls;

/// The TLS files of the member's client port or peer port.
#[derive(Default)]
pub struct Credentials {
    /// The prefix of the port's TLS flags: empty, or `peer-`.
    pub prefix: &'static str,
    pub tls: Tls,
    /// The flag whose file cannot be loaded, and why.
    pub unusable: Option<(String, String)>,
    pub certificate: Option<Certificate>,
    /// The host in the member's advertised URL.
    pub host: String,
    /// Why a client that trusts the member's own CAs rejects the certificate for `host`.
    pub fault: Option<CertificateFault>,
    /// A file nearby that would complete the certificate's chain to those CAs.
    pub missing_intermediate: Option<PathBuf>,
    /// When the CA file was last written or replaced, in milliseconds since 1970.
    pub authorities_changed: Option<i64>,
}

impl Credentials {
    /// The credentials of the ports that use TLS.
    pub fn of(setup: &Local) -> Vec<Credentials> {
        let ports = [
            ("peer-", "listen-peer-urls", "initial-advertise-peer-urls"),
            ("", "listen-client-urls", "advertise-client-urls"),
        ];
        let secured = ports.into_iter().filter(|(_, listened, _)| setup.urls(listened).into_iter().any(is_tls));
        secured.map(|(prefix, _, advertised)| Credentials::read(setup, prefix, advertised)).collect()
    }

    fn read(setup: &Local, prefix: &'static str, advertised: &str) -> Credentials {
        let path = |name: &str| setup.path(&format!("{prefix}{name}")).map(Path::to_owned);
        let [cert_file, key_file, ca_file] = ["cert-file", "key-file", "trusted-ca-file"].map(path);
        let tls = Tls { cert_file, key_file, ca_file, ..Tls::default() };
        let host = setup.urls(advertised).first().map_or("localhost", |url| host(url)).to_owned();
        let own = tls.cert_file.as_deref();
        Credentials {
            prefix,
            unusable: unusable(&tls).map(|(flag, why)| (format!("{prefix}{flag}"), why)),
            certificate: own.and_then(|file| certificates_in(file).into_iter().next()),
            fault: own.and_then(|file| server_fault(file, tls.ca_file.as_deref().unwrap_or(file), &host)),
            missing_intermediate: own
                .zip(tls.ca_file.as_deref())
                .and_then(|(file, authorities)| missing_intermediate(file, authorities, &host)),
            // A copy may keep the original's modification time.
            authorities_changed: tls.ca_file.as_ref().and_then(|file| Some(file.metadata().ok()?.ctime() * 1000)),
            host,
            tls,
        }
    }
}

fn unusable(tls: &Tls) -> Option<(&'static str, String)> {
    for (flag, file) in [("cert-file", &tls.cert_file), ("key-file", &tls.key_file), ("trusted-ca-file", &tls.ca_file)]
    {
        let Some(file) = file else { continue };
        match std::fs::File::open(file).map_err(|error| error.kind()) {
            // systemd provides a credential only while the unit runs, and its source is not known.
            Err(ErrorKind::NotFound) if file.starts_with(host_root() + CREDENTIALS) => return None,
            Err(ErrorKind::NotFound) => return Some((flag, "does not exist".to_owned())),
            // The member's user may be able to read what the caller cannot.
            Err(_) => return None,
            Ok(_) if flag != "key-file" && certificates_in(file).is_empty() => {
                return Some((flag, "holds no certificate in PEM format".to_owned()));
            }
            Ok(_) => {}
        }
    }
    let (certificate, key) = tls.cert_file.as_ref().zip(tls.key_file.as_ref())?;
    if Pem::parse(tail(key).ok()?.as_bytes()).private_key().is_err() {
        return Some(("key-file", "is given as a key, but holds no unencrypted private key".to_owned()));
    }
    Some(("key-file", format!("is not the key of {} ({})", certificate.display(), tls.check().err()?)))
}
