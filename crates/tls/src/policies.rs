//! Certificate policies (RFC 5280, section 6.1). etcd asks for no particular policy, so they only matter if an
//! authority requires that the chain below it has a policy in common.

use std::collections::BTreeSet;

use crate::asn1::{self, OID, Value};
use crate::x509::{Certificate, Oid};

/// 2.5.29.32.0
const ANY: Oid = &[0x55, 29, 32, 0];

/// What the extensions of one certificate say about policies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policies {
    listed: Vec<Vec<u8>>,
    /// Pairs of a policy of the issuer and the equivalent policy in the certificates below.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The number of further certificates after which a policy is required, mappings are ignored, and "any" is ignored.
    require: Option<usize>,
    inhibit_mapping: Option<usize>,
    inhibit_any: Option<usize>,
}

impl Policies {
    pub(crate) fn read_policies(&mut self, der: &[u8]) -> Option<()> {
        for policy in asn1::sequence(der)? {
            self.listed.push(policy.sequence()?.first()?.of(OID)?.to_vec());
        }
        Some(())
    }

    pub(crate) fn read_mappings(&mut self, der: &[u8]) -> Option<()> {
        for mapping in asn1::sequence(der)? {
            let [from, to] = mapping.sequence()?[..] else { return None };
            self.mappings.push((from.of(OID)?.to_vec(), to.of(OID)?.to_vec()));
        }
        Some(())
    }

    pub(crate) fn read_constraints(&mut self, der: &[u8]) -> Option<()> {
        for field in asn1::sequence(der)? {
            match field.tag {
                0x80 => self.require = Some(field.count()?),
                0x81 => self.inhibit_mapping = Some(field.count()?),
                _ => return None,
            }
        }
        Some(())
    }

    pub(crate) fn read_inhibit_any(&mut self, der: &[u8]) -> Option<()> {
        self.inhibit_any = Some(Value::parse(der)?.count()?);
        Some(())
    }

    /// The policies that the next certificate may continue, given those that are `valid` down to this one.
    fn map<'a>(&'a self, valid: &BTreeSet<&'a [u8]>, may_map: bool) -> BTreeSet<&'a [u8]> {
        let kept = valid.iter().copied().filter(|policy| self.mappings.iter().all(|(from, _)| from != policy));
        let applies = |from: &[u8]| may_map && (valid.contains(from) || valid.contains(ANY));
        kept.chain(self.mappings.iter().filter(|(from, _)| applies(from)).map(|(_, to)| &to[..])).collect()
    }
}

/// Whether a chain, from the end entity to the root, has a policy wherever one is required. The root's own policies do
/// not count.
pub(crate) fn are_valid(chain: &[&Certificate]) -> bool {
    let (mut require, mut inhibit_mapping, mut inhibit_any) = (usize::MAX, usize::MAX, usize::MAX);
    let mut expected = BTreeSet::from([ANY]);
    for (at, certificate) in chain.iter().enumerate().rev().skip(1) {
        let own = &certificate.details.policies;
        // A certificate that only changes an authority's key is not counted.
        let step = usize::from(at == 0 || certificate.details.subject != certificate.details.issuer);
        let listed = || own.listed.iter().map(Vec::as_slice);
        let continues = |policy: &&[u8]| *policy != ANY && (expected.contains(policy) || expected.contains(ANY));
        let mut valid: BTreeSet<&[u8]> = listed().filter(continues).collect();
        if listed().any(|policy| policy == ANY) && (inhibit_any > 0 || step == 0) {
            valid.extend(&expected);
        }
        if at == 0 {
            return !valid.is_empty() || require > 1 && own.require != Some(0);
        }
        if inhibit_mapping > 0 && own.mappings.iter().any(|(from, to)| from == ANY || to == ANY) {
            return false;
        }
        expected = own.map(&valid, inhibit_mapping > 0);
        for (left, limit) in [
            (&mut require, own.require),
            (&mut inhibit_mapping, own.inhibit_mapping),
            (&mut inhibit_any, own.inhibit_any),
        ] {
            *left = left.saturating_sub(step).min(limit.unwrap_or(usize::MAX));
        }
    }
    true
}
