//! Protobuf's variable-length integers, which the store's files use as well: 7 bits in a byte, the lowest first.

/// The maximum length of an encoded number, in bytes.
pub const MAX_VARINT_LEN: usize = 10;

/// Number of bytes that [`put_varint`] appends: 1 to 10.
#[inline]
pub const fn varint_len(value: u64) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

/// Appends the shortest encoding of `value`.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Decodes a number from the front of `bytes` and advances them. `None` if it is truncated or exceeds 64 bits; `bytes`
/// is then unchanged.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes, 1)
}

/// As [`take_varint`], but drops the bits beyond 64 in the tenth byte, as etcd's generated decoders do.
#[inline]
pub fn take_wrapping_varint(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes, 0x7f)
}

#[inline]
fn take(bytes: &mut &[u8], max_tenth: u8) -> Option<u64> {
    let mut value = 0;
    for (at, byte) in bytes.iter().enumerate().take(MAX_VARINT_LEN) {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 && (at + 1 < MAX_VARINT_LEN || *byte <= max_tenth) {
            *bytes = &bytes[at + 1..];
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_is_known_beforehand() {
        let encoded = |value| {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            out
        };
        assert_eq!(encoded(300), [0xac, 2]);
        for value in (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit]) {
            assert_eq!(encoded(value).len(), varint_len(value));
            assert_eq!(take_varint(&mut &encoded(value)[..]), Some(value));
        }
    }

    #[test]
    fn only_the_wrapping_reader_takes_70_bits() {
        let read = |bytes: &[u8]| [take_varint(&mut &bytes[..]), take_wrapping_varint(&mut &bytes[..])];
        assert_eq!(read(&[&[0xff; 9][..], &[0x7f]].concat()), [None, Some(u64::MAX)]);
        assert_eq!([read(&[0x80]), read(&[0x80; 11])], [[None; 2]; 2]);
    }
}
