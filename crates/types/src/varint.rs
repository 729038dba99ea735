//! Protobuf's variable-length integers, which the store's files use as well: 7 bits in a byte, the lowest first.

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
        }
    }
}
