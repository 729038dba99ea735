//! Unpacks the frames in which Kubernetes 1.38 stores compressed values (KEP-6264).
//!
//! | bytes | content |
//! |---|---|
//! | 4 | `\0k8s` |
//! | 1 | algorithm: 0 for none, 1 for DEFLATE |
//! | 4 | CRC-32C of all other bytes, little-endian |
//! | rest | the value; or its length as a varint, and a raw DEFLATE stream |
//!
//! Source: `k8s.io/apiserver` v0.38.0, `pkg/storage/value/compression/format.go`.

use std::borrow::Cow;

use dolmen_proto::fields::varint;
use flate2::{Decompress, FlushDecompress, Status};

pub const MAGIC: &[u8] = b"\0k8s";
const STORED: u8 = 0;
const DEFLATE: u8 = 1;
/// Longer values are refused before anything is allocated. Kubernetes compresses none above 1,472 KiB.
const MAX_LENGTH_BYTES: usize = 2 << 20;

/// The content of a frame, or the value itself if it is not one. `None` for a damaged frame or an unknown algorithm.
pub fn decompress(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !value.starts_with(MAGIC) {
        return Some(value.into());
    }
    match open(value)? {
        (STORED, body) => Some(body.into()),
        (DEFLATE, body) => inflate(body).map(Cow::Owned),
        _ => None,
    }
}

/// Whether a frame is intact, but has an unknown algorithm or is too long to be unpacked.
pub fn is_beyond_limits(frame: &[u8]) -> bool {
    match open(frame) {
        None | Some((STORED, _)) => false,
        Some((DEFLATE, mut body)) => varint(&mut body).is_some_and(|length| length > MAX_LENGTH_BYTES as u64),
        Some(_) => true,
    }
}

/// The algorithm and the body of a frame that matches its checksum.
fn open(frame: &[u8]) -> Option<(u8, &[u8])> {
    let (header @ [.., algorithm], rest) = frame.split_first_chunk::<5>()?;
    let (checksum, body) = rest.split_first_chunk::<4>()?;
    let is_intact = crc32c::crc32c_append(crc32c::crc32c(header), body) == u32::from_le_bytes(*checksum);
    is_intact.then_some((*algorithm, body))
}

fn inflate(mut body: &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(varint(&mut body)?).ok().filter(|length| *length <= MAX_LENGTH_BYTES)?;
    let (mut plain, mut stream) = (vec![0; length], Decompress::new(false));
    let status = stream.decompress(body, &mut plain, FlushDecompress::Finish).ok()?;
    let is_exact = stream.total_in() == body.len() as u64 && stream.total_out() == length as u64;
    (status == Status::StreamEnd && is_exact).then_some(plain)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::DeflateEncoder;

    use super::*;

    fn frame(algorithm: u8, body: &[u8]) -> Vec<u8> {
        let checksum = crc32c::crc32c(&[MAGIC, &[algorithm], body].concat());
        [MAGIC, &[algorithm], &checksum.to_le_bytes(), body].concat()
    }

    fn deflated(declared: usize, plain: &[u8]) -> Vec<u8> {
        let mut body = Vec::new();
        prost::encoding::encode_varint(declared as u64, &mut body);
        let mut encoder = DeflateEncoder::new(body, flate2::Compression::fast());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn a_compressed_object_shows_its_deletion() {
        let marked = br#"{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}}"#;
        assert!(crate::is_terminating(&frame(DEFLATE, &deflated(marked.len(), marked))));
    }

    #[test]
    fn only_an_intact_frame_of_bounded_size_is_unpacked() {
        let good = deflated(4, b"text");
        for value in [frame(STORED, b"text"), frame(DEFLATE, &good), b"text".to_vec()] {
            assert_eq!(decompress(&value).as_deref(), Some(&b"text"[..]));
        }
        let too_long = vec![0; MAX_LENGTH_BYTES + 1];
        for (what, value) in [
            ("checksum", [&frame(STORED, b"text")[..], b"!"].concat()),
            ("no header", MAGIC.to_vec()),
            ("algorithm", frame(2, &good)),
            ("longer than declared", frame(DEFLATE, &deflated(3, b"text"))),
            ("shorter than declared", frame(DEFLATE, &deflated(5, b"text"))),
            ("bytes after the stream", frame(DEFLATE, &[&good[..], b"!"].concat())),
            ("above the limit", frame(DEFLATE, &deflated(too_long.len(), &too_long))),
        ] {
            assert!(decompress(&value).is_none(), "{what}");
        }
    }
}
