//! Packs samples, and opens them.

use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::path::Path;

use age::armor::{ArmoredWriter, Format};
use age::secrecy::ExposeSecret;
use dolmen_unpack::{Error, Opener, Remains, Snapshot};
use flate2::Compression;
use tempfile::NamedTempFile;

pub const PAGE: usize = 4096;

/// Two meta pages and leaves of noise, which does not shrink.
pub fn database(pages: usize) -> Vec<u8> {
    let mut state = pages as u64;
    let mut noise = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    let mut bytes: Vec<u8> = (0..pages * PAGE).map(|_| noise()).collect();
    for (page, id) in bytes.chunks_mut(PAGE).zip(0_u64..) {
        page[..8].copy_from_slice(&id.to_le_bytes());
        page[8..10].copy_from_slice(&[if id < 2 { 4 } else { 2 }, 0]);
        if id < 2 {
            page[16..28].copy_from_slice([0xED0C_DAED, 2, PAGE as u32].map(u32::to_le_bytes).as_flattened());
        }
    }
    bytes
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub fn zlib(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).unwrap()
}

pub fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, name, *content).unwrap();
    }
    builder.into_inner().unwrap()
}

/// In the format without a magic number.
pub fn oldest_tar(content: &[u8]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_old();
    header.set_size(content.len() as u64);
    builder.append_data(&mut header, "s.db", content).unwrap();
    builder.into_inner().unwrap()
}

pub fn zip(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut archive = rawzip::ZipArchiveWriter::new(&mut bytes);
    for (name, content) in files {
        let file = archive.new_file(*name).compression_method(rawzip::CompressionMethod::DEFLATE);
        let (mut entry, config) = file.start().unwrap();
        let mut writer = config.wrap(flate2::write::DeflateEncoder::new(&mut entry, Compression::fast()));
        writer.write_all(content).unwrap();
        let (encoder, descriptor) = writer.finish().unwrap();
        encoder.finish().unwrap();
        entry.finish(descriptor).unwrap();
    }
    archive.finish().unwrap();
    bytes
}

pub struct Key {
    identity: age::pq::Identity,
    file: NamedTempFile,
}

impl Key {
    pub fn new() -> Self {
        let identity = age::pq::Identity::generate();
        let file = file_of(format!("# a comment\n{}\n", identity.to_string().expose_secret()).as_bytes());
        Self { identity, file }
    }

    pub fn opener(&self) -> Opener<'static> {
        Opener { identities: vec![self.file.path().to_owned()], ..Opener::default() }
    }

    pub fn encrypt(&self, format: Format, bytes: &[u8]) -> Vec<u8> {
        let recipient = self.identity.to_public();
        let encryptor = age::Encryptor::with_recipients([&recipient as &dyn age::Recipient].into_iter()).unwrap();
        let mut writer = encryptor.wrap_output(ArmoredWriter::wrap_output(Vec::new(), format).unwrap()).unwrap();
        writer.write_all(bytes).unwrap();
        writer.finish().unwrap().finish().unwrap()
    }
}

pub fn file_of(bytes: &[u8]) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    file
}

pub fn open(opener: &Opener<'_>, bytes: &[u8]) -> Result<Snapshot, Error> {
    opener.open(file_of(bytes).path())
}

pub fn open_damaged(opener: &Opener<'_>, bytes: &[u8]) -> Result<Remains, Error> {
    opener.open_damaged(file_of(bytes).path())
}

pub fn open_piped(opener: &Opener<'_>, bytes: &[u8]) -> Result<Snapshot, Error> {
    let (reader, mut writer) = std::io::pipe().unwrap();
    // Opening a pipe by its name waits for a writer, so that must not end first.
    assert!(bytes.len() > 64 << 10);
    std::thread::scope(|scope| {
        scope.spawn(move || writer.write_all(bytes));
        let outcome = opener.open(Path::new(&format!("/dev/fd/{}", reader.as_raw_fd())));
        drop(reader);
        outcome
    })
}

pub fn bytes_of(mut snapshot: Snapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    snapshot.file.read_to_end(&mut bytes).unwrap();
    bytes
}
