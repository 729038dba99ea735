//! Parses DER values without interpreting more of them than is needed.
//!
//! The typed structures of `x509-cert` reject certificates that Go accepts: long serial numbers, dates before 1970, path
//! lengths above 255. They also do not keep the bytes that a signature covers.

use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Reader, SliceReader};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;

/// One encoded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Value<'a> {
    pub(crate) tag: u8,
    /// With tag and length.
    pub(crate) der: &'a [u8],
    pub(crate) content: &'a [u8],
}

impl<'a> Value<'a> {
    /// `None` unless the bytes are exactly one value.
    pub(crate) fn parse(der: &'a [u8]) -> Option<Self> {
        Some(Self { tag: *der.first()?, der, content: AnyRef::from_der(der).ok()?.value() })
    }

    /// The content, if the value has this tag.
    pub(crate) fn of(self, tag: u8) -> Option<&'a [u8]> {
        (self.tag == tag).then_some(self.content)
    }

    /// The values inside, whatever the tag.
    pub(crate) fn children(self) -> Option<Vec<Self>> {
        let (mut reader, mut children) = (SliceReader::new(self.content).ok()?, Vec::new());
        while !reader.is_finished() {
            children.push(Self::parse(reader.tlv_bytes().ok()?)?);
        }
        Some(children)
    }

    /// The elements of a sequence.
    pub(crate) fn sequence(self) -> Option<Vec<Self>> {
        self.of(SEQUENCE).and_then(|_| self.children())
    }

    /// The value of a boolean, which DER encodes in one way only.
    pub(crate) fn boolean(self) -> Option<bool> {
        match self.of(BOOLEAN)? {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// The bytes of a bit string that has no unused bits.
    pub(crate) fn bits(self) -> Option<&'a [u8]> {
        self.of(BIT_STRING)?.strip_prefix(&[0])
    }

    /// The content as a number that is not negative; large ones saturate.
    pub(crate) fn count(self) -> Option<usize> {
        let add = |sum: usize, byte: &u8| sum.saturating_mul(256).saturating_add(usize::from(*byte));
        (*self.content.first()? < 0x80).then(|| self.content.iter().fold(0, add))
    }
}

/// The elements of an encoded sequence.
pub(crate) fn sequence(der: &[u8]) -> Option<Vec<Value<'_>>> {
    Value::parse(der)?.sequence()
}

/// A big-endian number without leading zeroes.
pub(crate) fn unsigned(integer: &[u8]) -> &[u8] {
    &integer[integer.iter().take_while(|byte| **byte == 0).count()..]
}
