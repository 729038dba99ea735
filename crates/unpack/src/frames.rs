//! Reads all frames of a zstd file, and the zeros with which BSD's tar fills its last block in a pipe.

use std::io::{self, BufRead, Read};

use zstd::Decoder;

pub(crate) struct Frames<R>(Option<Decoder<'static, R>>);

impl<R: BufRead> Frames<R> {
    pub fn new(reader: R) -> io::Result<Self> {
        Ok(Self(Some(Decoder::with_buffer(reader)?.single_frame())))
    }
}

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(frame) = &mut self.0 {
            let len = frame.read(buffer)?;
            if len > 0 || buffer.is_empty() {
                return Ok(len);
            }
            let has_more = has_next_frame(frame.get_mut())?;
            if let Some(frame) = self.0.take().filter(|_| has_more) {
                *self = Self::new(frame.finish())?;
            }
        }
        Ok(0)
    }
}

/// Zeros before other bytes are damage, and no padding.
fn has_next_frame(reader: &mut impl BufRead) -> io::Result<bool> {
    if reader.fill_buf()?.first().is_some_and(|byte| *byte != 0) {
        return Ok(true);
    }
    for byte in reader.bytes() {
        if byte? != 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "zeros in place of a frame"));
        }
    }
    Ok(false)
}
