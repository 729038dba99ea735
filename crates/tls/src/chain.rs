//! Finds a valid chain from a certificate to a trusted one, by the rules of Go's verifier.
//!
//! webpki, which rustls uses by default, has the rules of browsers. It ignores the dates, usages and path length of a
//! root, and rejects certificates that are common in private clusters: those of version 1, for any usage, or marked as
//! an authority. Here a root is checked like an intermediate authority. Every issuer of the right name is tried, so an
//! expired authority does no harm if its renewed certificate is present too.

use std::time::Duration;

use dolmen_types::conditions::CertificateFault;
use rustls::CertificateError;
use rustls_pki_types::UnixTime;

use crate::policies;
use crate::public_key::Unsupported;
use crate::words::{refusal, refusal_for};
use crate::x509::{Certificate, Oid};

/// Maximum number of signatures checked for one chain, as in Go.
const MAX_CHECKS: usize = 100;
/// Maximum number of signature checks with keys that the peer has sent. Each takes up to a millisecond of a thread that
/// others wait for, and an unknown client may send hundreds of certificates with matching names.
const MAX_INTERMEDIATE_CHECKS: usize = 16;

/// Checks what each certificate of a chain must satisfy by itself.
pub(crate) fn check_alone(certificate: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    let at = |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.max(0).unsigned_abs()));
    let (not_before, not_after) = (at(certificate.not_before), at(certificate.not_after));
    if certificate.details.has_unhandled_extension {
        Err(CertificateError::UnhandledCriticalExtension)
    } else if now < not_before {
        Err(CertificateError::NotValidYetContext { time: now, not_before })
    } else if now > not_after {
        Err(CertificateError::ExpiredContext { time: now, not_after })
    } else {
        Ok(())
    }
}

/// Checks that `first` is one of the `roots`, or that signatures lead from it through some of the `intermediates` to one,
/// and that the chain is valid `now` and for `usage`. The caller has checked `first` with [`check_alone`].
///
/// # Errors
/// The error of the first issuer or chain that was rejected; `UnknownIssuer` if there was none to try.
pub(crate) fn verify(
    first: &Certificate,
    intermediates: &[Certificate],
    roots: &[Certificate],
    usage: Oid,
    now: UnixTime,
) -> Result<(), CertificateError> {
    if roots.contains(first) {
        return check_whole(&[first], usage);
    }
    let mut search = Search { intermediates, roots, usage, now, checks: 0, intermediate_checks: 0, fault: None };
    if search.complete(&[first]) { Ok(()) } else { Err(search.fault.unwrap_or(CertificateError::UnknownIssuer)) }
}

struct Search<'a> {
    intermediates: &'a [Certificate],
    roots: &'a [Certificate],
    usage: Oid,
    now: UnixTime,
    checks: usize,
    intermediate_checks: usize,
    fault: Option<CertificateError>,
}

impl<'a> Search<'a> {
    /// Whether `chain`, which begins with the end entity, can be extended to a valid one. Depth first, roots first.
    fn complete(&mut self, chain: &[&'a Certificate]) -> bool {
        let child = chain[chain.len() - 1];
        let roots = self.roots.iter().map(|root| (root, true));
        for (issuer, is_root) in roots.chain(self.intermediates.iter().map(|issuer| (issuer, false))) {
            let is_candidate = issuer.details.subject == child.details.issuer
                && issuer.may_sign()
                && !chain.iter().any(|link| is_same_entity(link, issuer));
            if !is_candidate || !self.spend_check(is_root) {
                continue;
            }
            let longer = [chain, &[issuer]].concat();
            let outcome = match has_signed(issuer, child) {
                Ok(false) => continue,
                Ok(true) => self.check_issuer(issuer, is_root, chain.len() - 1),
                Err(why) => Err(refusal_for(
                    CertificateFault::Authority,
                    format!("certificate signed by unknown authority (possibly because {why})"),
                )),
            };
            match outcome.and_then(|()| if is_root { check_whole(&longer, self.usage) } else { Ok(()) }) {
                Ok(()) if is_root || self.complete(&longer) => return true,
                Ok(()) => {}
                Err(fault) => drop(self.fault.get_or_insert(fault)),
            }
        }
        false
    }

    fn spend_check(&mut self, is_root: bool) -> bool {
        if self.checks == MAX_CHECKS || !is_root && self.intermediate_checks == MAX_INTERMEDIATE_CHECKS {
            return false;
        }
        self.checks += 1;
        self.intermediate_checks += usize::from(!is_root);
        true
    }

    /// `below`: the number of intermediate authorities between the issuer and the end entity.
    fn check_issuer(&self, issuer: &Certificate, is_root: bool, below: usize) -> Result<(), CertificateError> {
        check_alone(issuer, self.now)?;
        if !is_root && !issuer.is_authority {
            return Err(refusal("certificate is not authorized to sign other certificates"));
        }
        if issuer.details.path_length.is_some_and(|length| below > length) {
            return Err(refusal("too many intermediates for path length constraint"));
        }
        Ok(())
    }
}

/// Authorities that have signed each other must not form a loop.
fn is_same_entity(one: &Certificate, other: &Certificate) -> bool {
    (&one.details.subject, &one.details.key, &one.dns_names, &one.ip_names)
        == (&other.details.subject, &other.details.key, &other.dns_names, &other.ip_names)
}

fn has_signed(issuer: &Certificate, child: &Certificate) -> Result<bool, Unsupported> {
    let child = &child.details;
    let all = crate::ALGORITHMS.all.iter();
    let named: Vec<_> = all.filter(|algorithm| *algorithm.signature_alg_id() == *child.signature_algorithm).collect();
    match issuer.details.key.has_signed(&child.signed, &child.signature, named.iter().copied()) {
        // Another authority of the same name, with another type of key.
        Err(Unsupported::SignatureAlgorithm) if !named.is_empty() => Ok(false),
        outcome => outcome,
    }
}

/// Checks the limits that authorities put on everything below them. `chain` runs from the end entity to the root.
fn check_whole(chain: &[&Certificate], usage: Oid) -> Result<(), CertificateError> {
    if !policies::are_valid(chain) {
        return Err(refusal("no valid chains built: 1 candidate chains with invalid policies"));
    }
    if !chain.iter().all(|link| link.allows(usage)) {
        return Err(CertificateError::InvalidPurpose);
    }
    for (at, authority) in chain.iter().enumerate() {
        let Some(constraints) = &authority.details.name_constraints else { continue };
        chain[..at].iter().try_for_each(|link| constraints.check(link)).map_err(|why| {
            refusal(format!("a root or intermediate certificate is not authorized to sign for this name: {why}"))
        })?;
    }
    Ok(())
}
