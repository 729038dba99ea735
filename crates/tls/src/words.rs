//! Error texts for failed handshakes. They are Go's, because people search logs for them and scripts compare them.

use std::sync::Arc;

use dolmen_types::conditions::CertificateFault;
use rustls::{AlertDescription as Alert, CertificateError, Error, OtherError, PeerIncompatible};
use rustls_pki_types::{ServerName, UnixTime};

use crate::date;

/// The text for a client that does not speak TLS.
pub const NOT_TLS: &str = "tls: first record does not look like a TLS handshake";

/// A reason to reject a certificate for which rustls has no error.
#[derive(Debug)]
struct Refusal(String, CertificateFault);

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

/// The error that [`handshake_text`] describes with `text`.
pub(crate) fn refusal(text: impl ToString) -> CertificateError {
    refusal_for(CertificateFault::Other, text)
}

/// A [`refusal`] that [`certificate_fault`] reports as `fault`.
pub(crate) fn refusal_for(fault: CertificateFault, text: impl ToString) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Refusal(text.to_string(), fault))))
}

/// Why this side has rejected a certificate; `None` for other errors.
pub fn certificate_fault(error: &Error) -> Option<CertificateFault> {
    use CertificateError as E;
    let Error::InvalidCertificate(error) = error else { return None };
    Some(match error {
        E::NotValidForName | E::NotValidForNameContext { .. } => CertificateFault::Name,
        E::Expired | E::NotValidYet | E::ExpiredContext { .. } | E::NotValidYetContext { .. } => {
            CertificateFault::Dates
        }
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => CertificateFault::Usage,
        E::UnknownIssuer => CertificateFault::Authority,
        E::Other(other) => other.0.downcast_ref().map_or(CertificateFault::Other, |Refusal(_, fault)| *fault),
        _ => CertificateFault::Other,
    })
}

/// Go's text for a failed handshake, on either side. `name` is the server name that the client expected; empty on the
/// server's side.
pub fn handshake_text(error: &Error, name: &str) -> String {
    match error {
        // A wrong server name is reported with its context instead: see `certificate_text`.
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            "client certificate authentication failed".to_owned()
        }
        Error::InvalidCertificate(certificate) => {
            format!("tls: failed to verify certificate: x509: {}", certificate_text(certificate, name))
        }
        Error::AlertReceived(received) => match received {
            Alert::BadCertificate => "remote error: tls: bad certificate".to_owned(),
            Alert::CertificateRequired => "remote error: tls: certificate required".to_owned(),
            Alert::UnknownCA => "remote error: tls: unknown certificate authority".to_owned(),
            Alert::CertificateExpired => "remote error: tls: expired certificate".to_owned(),
            Alert::CertificateUnknown => "remote error: tls: unknown certificate".to_owned(),
            Alert::HandshakeFailure => "remote error: tls: handshake failure".to_owned(),
            Alert::ProtocolVersion => "remote error: tls: protocol version not supported".to_owned(),
            Alert::NoApplicationProtocol => "remote error: tls: no application protocol".to_owned(),
            other => format!("remote error: tls: {other:?}"),
        },
        Error::InvalidMessage(_) => NOT_TLS.to_owned(),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::Tls13RequiredForQuic,
        ) => "tls: client offered only unsupported versions".to_owned(),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server".to_owned()
        }
        other => other.to_string(),
    }
}

fn certificate_text(error: &CertificateError, name: &str) -> String {
    match error {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::BadSignature => "the handshake is not signed with the certificate's key".to_owned(),
        CertificateError::BadEncoding => "malformed certificate".to_owned(),
        CertificateError::UnhandledCriticalExtension => "unhandled critical extension".to_owned(),
        CertificateError::ExpiredContext { time, not_after } => dates_text(*time, "after", *not_after),
        CertificateError::NotValidYetContext { time, not_before } => dates_text(*time, "before", *not_before),
        CertificateError::Expired | CertificateError::NotValidYet => EXPIRED.to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => match expected {
            // It is not the host's name if the certificate had to name a domain.
            ServerName::DnsName(expected) => names_text(presented, expected.as_ref()),
            _ => names_text(presented, name),
        },
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::Other(other) => other.0.to_string(),
        other => other.to_string(),
    }
}

const EXPIRED: &str = "certificate has expired or is not yet valid";

/// `relation`: how the current `time` relates to `bound`.
fn dates_text(time: UnixTime, relation: &str, bound: UnixTime) -> String {
    let [time, bound] = [time, bound].map(|time| date::rfc3339(time.as_secs()));
    format!("{EXPIRED}: current time {time} is {relation} {bound}")
}

/// `names`: the certificate's alternative names of the same kind as `name`.
fn names_text(names: &[String], name: &str) -> String {
    let wants_ip = name.parse::<std::net::IpAddr>().is_ok();
    match (wants_ip, names.is_empty()) {
        (true, true) => format!("cannot validate certificate for {name} because it doesn't contain any IP SANs"),
        (false, true) => format!("certificate is not valid for any names, but wanted to match {name}"),
        (_, false) => format!("certificate is valid for {}, not {name}", names.join(", ")),
    }
}
