//! Parses PEM files as Go does: unreadable parts are skipped, and if nothing useful remains, the error has Go's text.
//! Unlike in Go, a file may have a byte order mark or be in UTF-16, as programs on Windows save it.
//! Errors never quote the file, because a private key that has lost its newlines looks like one long first line.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Why an encrypted key cannot be used, and the remedy.
pub(crate) const ENCRYPTED: &str =
    "the key is encrypted with a passphrase; decrypt it with `openssl pkey -in KEY -out NEW_KEY`";

/// Why a file has no usable certificate or key, with Go's messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("tls: failed to find any PEM data in certificate input")]
    EmptyCertificateFile,
    #[error(
        "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have been \
         switched"
    )]
    KeyInsteadOfCertificate,
    #[error(
        "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following types: \
         [{}]",
        labels.join(" ")
    )]
    NoCertificate { labels: Vec<String> },
    #[error("tls: failed to find any PEM data in key input")]
    EmptyKeyFile,
    #[error("tls: found a certificate rather than a key in the PEM for the private key")]
    CertificateInsteadOfKey,
    #[error(
        "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the \
         following types: [{}]",
        labels.join(" ")
    )]
    NoKey { labels: Vec<String> },
    #[error("tls: failed to parse private key: {ENCRYPTED}")]
    EncryptedKey,
    #[error("tls: failed to parse private key")]
    InvalidKey,
}

/// The readable sections of a file.
pub struct Pem {
    pub sections: Vec<Section>,
    /// Line numbers, from 1, at which unreadable sections begin.
    pub unreadable: Vec<usize>,
}

/// The content between `-----BEGIN` and `-----END`.
pub struct Section {
    /// Type of the content, such as `CERTIFICATE`.
    pub label: String,
    pub der: Vec<u8>,
    /// Line number at which it begins.
    pub line: usize,
    /// Whether a passphrase protects it.
    is_encrypted: bool,
}

impl Pem {
    /// Parses any bytes; never fails.
    pub fn parse(bytes: &[u8]) -> Self {
        let mut pem = Self { sections: Vec::new(), unreadable: Vec::new() };
        let mut open: Option<(usize, &str, String)> = None;
        let (text, mut is_encrypted) = (decode(bytes), false);
        // Concatenated files have a byte order mark before each part.
        for (line, text) in (1..).zip(text.lines().map(|line| line.trim_end().trim_start_matches('\u{feff}'))) {
            if let Some(label) = text.strip_prefix("-----BEGIN ") {
                pem.unreadable.extend(open.take().map(|(begin, ..)| begin));
                is_encrypted = label.starts_with("ENCRYPTED ");
                match label.strip_suffix("-----") {
                    Some(label) => open = Some((line, label, String::new())),
                    None => pem.unreadable.push(line),
                }
            } else if let Some(end) = text.strip_prefix("-----END ") {
                let Some((line, label, body)) = open.take() else { continue };
                match STANDARD.decode(body) {
                    Ok(der) if end.strip_suffix("-----") == Some(label) => {
                        pem.sections.push(Section { label: label.to_owned(), der, line, is_encrypted });
                    }
                    _ => pem.unreadable.push(line),
                }
            } else if let Some((.., body)) = &mut open {
                // Lines with a colon are headers, for example in old encrypted keys.
                is_encrypted |= text.starts_with("Proc-Type:") && text.ends_with("ENCRYPTED");
                body.extend(text.split_whitespace().filter(|_| !text.contains(':')));
            }
        }
        pem.unreadable.extend(open.map(|(begin, ..)| begin));
        pem
    }

    /// Returns all certificates as a chain to present.
    ///
    /// # Errors
    /// There is no certificate.
    pub fn certificates(self) -> Result<Vec<CertificateDer<'static>>, PemError> {
        let (found, others): (Vec<_>, Vec<_>) =
            self.sections.into_iter().partition(|section| section.label == "CERTIFICATE");
        if !found.is_empty() {
            return Ok(found.into_iter().map(|section| section.der.into()).collect());
        }
        Err(match &labels(&others)[..] {
            [] => PemError::EmptyCertificateFile,
            [only] if only.ends_with("PRIVATE KEY") => PemError::KeyInsteadOfCertificate,
            labels => PemError::NoCertificate { labels: labels.to_vec() },
        })
    }

    /// Whether a passphrase protects the first private key.
    pub(crate) fn has_encrypted_key(&self) -> bool {
        self.sections.iter().find(|section| section.label.ends_with("PRIVATE KEY")).is_some_and(|key| key.is_encrypted)
    }

    /// Returns the first private key.
    ///
    /// # Errors
    /// There is no private key, or it is encrypted.
    pub fn private_key(mut self) -> Result<PrivateKeyDer<'static>, PemError> {
        if self.has_encrypted_key() {
            return Err(PemError::EncryptedKey);
        }
        if let Some(at) = self.sections.iter().position(|section| section.label.ends_with("PRIVATE KEY")) {
            let der = self.sections.swap_remove(at).der;
            // rustls does not recognise an RSA key with a tenth field, the list of further primes.
            if crate::asn1::sequence(&der).is_some_and(|fields| fields.len() == 10) {
                return Ok(PrivateKeyDer::Pkcs1(der.into()));
            }
            return PrivateKeyDer::try_from(der).map_err(|_| PemError::InvalidKey);
        }
        Err(match &labels(&self.sections)[..] {
            [] => PemError::EmptyKeyFile,
            [only] if only == "CERTIFICATE" => PemError::CertificateInsteadOfKey,
            labels => PemError::NoKey { labels: labels.to_vec() },
        })
    }
}

/// UTF-16 if the file begins with its byte order mark, otherwise UTF-8.
fn decode(bytes: &[u8]) -> String {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8_lossy(bytes).into_owned(),
    };
    String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
}

fn labels(sections: &[Section]) -> Vec<String> {
    sections.iter().map(|section| section.label.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = include_str!("../tests/fixtures/p256.pem");

    #[test]
    fn invalid_sections_are_skipped() {
        let whole = Pem::parse(FILE.as_bytes());
        assert_eq!(labels(&whole.sections), ["CERTIFICATE", "CERTIFICATE", "PRIVATE KEY", "EC PRIVATE KEY"]);
        assert!(whole.unreadable.is_empty());
        let first = FILE.split_inclusive("-----END CERTIFICATE-----\n").next().expect("a certificate");
        let cut = &first[..first.len() / 2];
        for broken in [cut, &format!("{cut}\n"), &first.replace('\n', ""), &first.replacen("\nM", "\n!", 1)] {
            let read = Pem::parse(format!("{broken}\n{FILE}{broken}").as_bytes());
            assert_eq!(labels(&read.sections), labels(&whole.sections), "{broken}");
            assert_eq!((read.unreadable.len(), read.unreadable[0]), (2, 1), "{broken}");
            assert!(read.sections.iter().zip(&whole.sections).all(|(read, whole)| read.der == whole.der));
        }
        let spaced = FILE.replace('\n', " \r\n");
        assert_eq!(Pem::parse(spaced.as_bytes()).sections.len(), 4, "line ends of another system");
    }

    #[test]
    fn byte_order_marks_change_nothing() {
        let content = |bytes: &[u8]| Pem::parse(bytes).sections.into_iter().map(|it| it.der).collect::<Vec<_>>();
        let marked = FILE[FILE.find("-----BEGIN").expect("a section")..].replace("-----BEGIN", "\u{feff}-----BEGIN");
        let wide = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<_>>();
        for file in [marked.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
            assert_eq!(content(&file), content(FILE.as_bytes()));
        }
    }

    #[test]
    fn a_passphrase_is_named_as_the_cause() {
        let headers = "BEGIN PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n";
        for file in [FILE.replace("PRIVATE", "ENCRYPTED PRIVATE"), FILE.replace("BEGIN PRIVATE KEY-----", headers)] {
            let error = Pem::parse(file.as_bytes()).private_key().expect_err("encrypted");
            assert!(error.to_string().contains("encrypted with a passphrase"), "{error}");
        }
    }
}
