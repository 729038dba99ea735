//! Readers that bound a layer, and that tell which layer has failed.

use std::cell::Cell;
use std::io::{self, Read};

use crate::content::Layer;
use crate::error::{Limit, Problem};

/// The failure of a stream. It travels inside an `io::Error` through the decoders that read from that stream, so that a
/// cut gzip file is not blamed on the tar archive in it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{cause:?}")]
pub(crate) struct Fault {
    /// The number of layers around the one that failed.
    pub depth: usize,
    cause: Cause,
}

#[derive(Clone, Debug)]
enum Cause {
    Read(io::ErrorKind, String),
    Cut(Layer),
    Corrupt(Layer, String),
    Limit(Limit),
}

impl Fault {
    /// The fault in `error`, or else a new one of `layer`; `None` is the input itself.
    pub fn of(error: &io::Error, layer: Option<Layer>, depth: usize) -> Self {
        if let Some(fault) = error.get_ref().and_then(|inner| inner.downcast_ref::<Self>()) {
            return fault.clone();
        }
        let text = error.to_string();
        let cause = match layer {
            Some(layer) if error.raw_os_error().is_none() => match error.kind() {
                io::ErrorKind::UnexpectedEof => Cause::Cut(layer),
                // The library has no code for it.
                _ if layer == Layer::Zstd && text.contains("too much memory") => Cause::Limit(Limit::Window),
                _ if layer == Layer::Zstd && text.contains("not enough memory") => Cause::Limit(Limit::Memory),
                // A library may quote the file.
                _ => Cause::Corrupt(layer, text.chars().take(100).flat_map(char::escape_debug).collect()),
            },
            _ => Cause::Read(error.kind(), text),
        };
        Self { depth, cause }
    }

    fn limit(limit: Limit, depth: usize) -> Self {
        Self { depth, cause: Cause::Limit(limit) }
    }

    pub fn problem(self) -> Problem {
        match self.cause {
            Cause::Read(kind, text) => Problem::Read(io::Error::new(kind, text)),
            Cause::Cut(layer) => Problem::Cut(layer),
            Cause::Corrupt(layer, why) => Problem::Corrupt { layer, why },
            Cause::Limit(limit) => Problem::Limit(limit),
        }
    }
}

/// The output of a layer. Its errors are [`Fault`]s, and it repeats the first one for ever.
pub(crate) struct Output<'a> {
    reader: &'a mut dyn Read,
    layer: Option<Layer>,
    depth: usize,
    /// The bytes of all outputs at this depth.
    total: &'a Cell<u64>,
    max_bytes: u64,
    fault: Option<Fault>,
}

impl<'a> Output<'a> {
    pub fn new(
        reader: &'a mut dyn Read,
        layer: Option<Layer>,
        depth: usize,
        total: &'a Cell<u64>,
        max_bytes: u64,
    ) -> Self {
        Self { reader, layer, depth, total, max_bytes, fault: None }
    }
}

impl Read for Output<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(fault) = &self.fault {
                return Err(io::Error::other(fault.clone()));
            }
            match self.reader.read(buffer) {
                Ok(len) => {
                    self.total.set(self.total.get().saturating_add(len as u64));
                    if self.total.get() <= self.max_bytes {
                        return Ok(len);
                    }
                    self.fault = Some(Fault::limit(Limit::Bytes(self.max_bytes), 0));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => self.fault = Some(Fault::of(&error, self.layer, self.depth)),
            }
        }
    }
}

/// Bounds the input of a library that would keep a header or line of any length in memory.
pub(crate) struct Rationed<'a> {
    pub reader: &'a mut dyn Read,
    /// The bytes that may still be read; the owner refills it.
    pub ration: &'a Cell<u64>,
    pub layer: Layer,
    pub depth: usize,
}

impl Read for Rationed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.ration.get() == 0 {
            return Err(io::Error::other(Fault::limit(Limit::Header(self.layer), self.depth)));
        }
        let len = self.reader.take(self.ration.get()).read(buffer)?;
        self.ration.set(self.ration.get() - len as u64);
        Ok(len)
    }
}

/// A reader that must have `left` more bytes.
pub(crate) struct Exactly<R> {
    pub reader: R,
    pub left: u64,
}

impl<R: Read> Read for Exactly<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 || buffer.is_empty() {
            return Ok(0);
        }
        let len = self.reader.by_ref().take(self.left).read(buffer)?;
        self.left -= len as u64;
        if len == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(len) }
    }
}

/// Reads to the end, where a layer verifies its checksum.
pub(crate) fn drain(reader: &mut dyn Read) -> io::Result<()> {
    io::copy(reader, &mut io::sink()).map(drop)
}
