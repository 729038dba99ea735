//! Walks through the layers of a file in one pass, and keeps its database.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;

use flate2::read::ZlibDecoder;

use crate::content::{self, Content, HEAD_BYTES, Kind, Layer};
use crate::decrypt::{self, Identities};
use crate::error::{Error, Limit, Problem, quote};
use crate::frames::Frames;
use crate::input::Input;
use crate::stream::{Fault, Output, drain};
use crate::{Opener, Remains, Snapshot, gzip, spool, tar, zip};

/// A file that contains itself ends here. Each layer of zstd may take 128 MiB of memory.
pub(crate) const MAX_DEPTH: usize = 5;
/// Of all archives in a file together.
pub(crate) const MAX_ENTRIES: usize = 100_000;
/// An error counts further entries, without their names.
const MAX_NAMES: usize = 8;
const BUFFER_BYTES: usize = 64 << 10;

/// Where a stream is in the file.
#[derive(Clone, Default)]
pub(crate) struct Place {
    layers: Vec<Layer>,
    /// For each archive among the layers: its depth, and the name of the entry.
    entries: Vec<(usize, Vec<u8>)>,
}

impl Place {
    pub fn depth(&self) -> usize {
        self.layers.len()
    }

    fn inside(&self, layer: Layer) -> Self {
        let mut place = self.clone();
        place.layers.push(layer);
        place
    }

    pub fn entry(&self, archive: Layer, name: &[u8]) -> Self {
        let mut place = self.inside(archive);
        place.entries.push((self.depth(), name.to_vec()));
        place
    }

    /// The place that has only the outer `depth` layers.
    fn outer(&self, depth: usize) -> Self {
        let mut place = self.clone();
        place.layers.truncate(depth);
        place.entries.retain(|(archive, _)| *archive < depth);
        place
    }

    fn name(&self) -> Option<&[u8]> {
        self.entries.last().map(|(_, name)| &name[..])
    }
}

/// Why a stream is taken for the database; the weakest reason first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    NothingElse,
    Name,
    Content,
}

#[derive(Default)]
struct Names {
    first: Vec<String>,
    count: usize,
}

impl Names {
    fn add(&mut self, place: &Place) {
        self.count += 1;
        if self.first.len() < MAX_NAMES {
            self.first.extend(place.name().map(quote));
        }
    }
}

/// The first stream with the best evidence.
struct Candidate {
    file: File,
    place: Place,
    evidence: Evidence,
    /// This and all other streams with that evidence.
    equals: Names,
}

#[derive(Default)]
struct Findings {
    candidate: Option<Candidate>,
    /// How often the candidate was set.
    choices: usize,
    files: Names,
    /// Why the first entry that might have a snapshot could not be read.
    unreadable: Option<Error>,
    has_log: bool,
}

pub(crate) struct Search<'a> {
    opener: &'a Opener<'a>,
    path: &'a Path,
    pub is_lenient: bool,
    /// A key file may be a pipe, which can be read only once.
    identities: OnceCell<Identities>,
    entry_count: Cell<usize>,
    /// The bytes of the input, then those unpacked at each depth.
    totals: [Cell<u64>; MAX_DEPTH + 1],
    findings: RefCell<Findings>,
}

impl<'a> Search<'a> {
    pub fn new(opener: &'a Opener<'a>, path: &'a Path, is_lenient: bool) -> Self {
        Self {
            opener,
            path,
            is_lenient,
            identities: OnceCell::new(),
            entry_count: Cell::new(0),
            totals: Default::default(),
            findings: RefCell::default(),
        }
    }

    pub fn run(self, input: Input) -> Result<Remains, Error> {
        let top = Place::default();
        let mut reader = &input;
        let mut stream = Output::new(&mut reader, None, 0, &self.totals[0], u64::MAX);
        let (head, kind) = peek(&mut stream);
        let walked = match kind {
            Ok(Kind::Database | Kind::Unknown) if input.is_seekable => return self.plain(input),
            // The caller may be able to read other pages.
            Err(_) if input.is_seekable && self.is_lenient => return self.plain(input),
            Ok(Kind::Layer(Layer::Zip)) if input.is_seekable => zip::visit(&self, &input.file, &top),
            kind => self.dispatch(kind, &mut head.chain(stream), &top),
        };
        match self.conclude(walked) {
            Err(_) if self.is_lenient && input.is_seekable && content::has_pages(&input.file) => self.plain(input),
            outcome => outcome,
        }
    }

    fn plain(&self, Input { mut file, .. }: Input) -> Result<Remains, Error> {
        file.rewind().map_err(|error| Error::new(self.path, Problem::Read(error)))?;
        let snapshot = Snapshot { file, is_copy: false, layers: Vec::new(), entry: None, has_log: false };
        Ok(Remains { snapshot, damage: None })
    }

    fn conclude(&self, walked: Result<(), Error>) -> Result<Remains, Error> {
        let Findings { candidate, files, unreadable, has_log, .. } = self.findings.take();
        let damage = match walked {
            Err(error) if !error.is_damage() => return Err(error),
            walked => walked.err(),
        };
        match candidate {
            Some(Candidate { evidence, equals, .. }) if equals.count > 1 && evidence > Evidence::NothingElse => {
                Err(Error::new(self.path, Problem::SeveralSnapshots { names: equals.first, count: equals.count }))
            }
            Some(Candidate { file, place, evidence, equals })
                if equals.count == 1 && (evidence > Evidence::NothingElse || unreadable.is_none()) =>
            {
                let entry = place.name().map(quote);
                Ok(Remains { snapshot: Snapshot { file, is_copy: true, layers: place.layers, entry, has_log }, damage })
            }
            _ => {
                let none = || Error::new(self.path, Problem::NoSnapshot { names: files.first, count: files.count });
                Err(damage.or(unreadable).unwrap_or_else(none))
            }
        }
    }

    fn visit(&self, stream: &mut Output<'_>, place: &Place) -> Result<(), Error> {
        let (head, kind) = peek(stream);
        self.dispatch(kind, &mut head.chain(stream), place)
    }

    fn dispatch(&self, kind: io::Result<Kind>, stream: &mut dyn Read, place: &Place) -> Result<(), Error> {
        match kind.map_err(|error| self.broken(place, None, &error))? {
            Kind::Database => self.keep(stream, place, Evidence::Content),
            Kind::Unknown => match place.name() {
                None => self.keep(stream, place, Evidence::NothingElse),
                Some(_) if !self.is_lenient => Ok(()),
                Some(name) if name == b"db" || name.ends_with(b"/db") || name.ends_with(b".db") => {
                    self.keep(stream, place, Evidence::Name)
                }
                Some(_) => self.keep(stream, place, Evidence::NothingElse),
            },
            Kind::Other(content) => Err(self.error(place, Problem::Content(content))),
            Kind::Layer(_) if place.depth() == MAX_DEPTH => Err(Error::new(self.path, Problem::Limit(Limit::Depth))),
            Kind::Layer(Layer::Gzip) => {
                let mut members = gzip::Members::new(BufReader::with_capacity(BUFFER_BYTES, stream));
                self.unwrap_layer(&mut members, place, Layer::Gzip)
            }
            Kind::Layer(Layer::Zlib) => {
                self.unwrap_layer(&mut ZlibDecoder::new(&mut *stream), place, Layer::Zlib)?;
                // An outer layer verifies its checksum at its end.
                drain(stream).map_err(|error| self.broken(place, None, &error))
            }
            Kind::Layer(Layer::Zstd) => {
                let decoder = Frames::new(BufReader::with_capacity(BUFFER_BYTES, stream));
                let mut decoder = decoder.map_err(|error| self.broken(place, Some(Layer::Zstd), &error))?;
                self.unwrap_layer(&mut decoder, place, Layer::Zstd)
            }
            Kind::Layer(Layer::Age) => decrypt::visit(self, stream, place),
            Kind::Layer(Layer::Tar) => tar::visit(self, stream, place),
            Kind::Layer(Layer::Zip) => {
                // Its directory is at the end.
                let copy = self.copy(stream)?;
                let visited = zip::visit(self, &copy.file, place);
                match (visited, copy.read_error) {
                    (Err(error), _) if !error.is_damage() => Err(error),
                    (_, Some(error)) => Err(self.broken(place, None, &error)),
                    (visited, None) => visited,
                }
            }
        }
    }

    /// Continues with the content of the `layer` at `place`.
    pub fn unwrap_layer(&self, content: &mut dyn Read, place: &Place, layer: Layer) -> Result<(), Error> {
        self.visit(&mut self.output(content, place, layer), &place.inside(layer))
    }

    /// Bounds the content of the `layer` at `place`.
    pub fn output<'r>(&'r self, content: &'r mut dyn Read, place: &Place, layer: Layer) -> Output<'r> {
        Output::new(content, Some(layer), place.depth(), &self.totals[place.depth() + 1], self.opener.max_bytes)
    }

    pub fn count_entry(&self) -> Result<(), Error> {
        self.entry_count.set(self.entry_count.get() + 1);
        if self.entry_count.get() > MAX_ENTRIES {
            Err(Error::new(self.path, Problem::Limit(Limit::Entries)))
        } else {
            Ok(())
        }
    }

    /// Looks for a database in a file of an archive. Other files may be anything, and may be damaged.
    pub fn visit_entry(&self, content: &mut Output<'_>, place: &Place) -> Result<(), Error> {
        self.findings.borrow_mut().files.add(place);
        let choices = self.findings.borrow().choices;
        let Err(error) = self.visit(content, place) else { return Ok(()) };
        let mut findings = self.findings.borrow_mut();
        let is_of_archive = error.layers.len() < place.depth();
        let has_candidate = findings.choices > choices;
        if is_of_archive || has_candidate {
            return Err(error);
        }
        match error.problem {
            Problem::Content(Content::WalSegment) => findings.has_log = true,
            Problem::Content(content) if !content.is_packed() => {}
            _ => findings.unreadable = findings.unreadable.take().or(Some(error)),
        }
        Ok(())
    }

    /// Notes a file of an archive that cannot be read.
    pub fn skip_entry(&self, place: &Place, problem: Problem) {
        let mut findings = self.findings.borrow_mut();
        findings.files.add(place);
        findings.unreadable.get_or_insert_with(|| self.error(place, problem));
    }

    fn keep(&self, stream: &mut dyn Read, place: &Place, evidence: Evidence) -> Result<(), Error> {
        let Findings { candidate, choices, .. } = &mut *self.findings.borrow_mut();
        if let Some(best) = candidate.as_mut().filter(|best| best.evidence >= evidence) {
            if best.evidence == evidence {
                best.equals.add(place);
            }
            return Ok(());
        }
        // Free its space first.
        *candidate = None;
        let copy = self.copy(stream)?;
        let mut equals = Names::default();
        equals.add(place);
        *candidate = Some(Candidate { file: copy.file, place: place.clone(), evidence, equals });
        *choices += 1;
        copy.read_error.map_or(Ok(()), |error| Err(self.broken(place, None, &error)))
    }

    fn copy(&self, stream: &mut dyn Read) -> Result<spool::Copy, Error> {
        spool::copy(self.opener, stream).map_err(|problem| Error::new(self.path, problem))
    }

    pub fn identities(&self) -> Result<&Identities, Problem> {
        if let Some(identities) = self.identities.get() {
            return Ok(identities);
        }
        let identities = decrypt::read_identities(&self.opener.identities)?;
        Ok(self.identities.get_or_init(|| identities))
    }

    pub fn error(&self, place: &Place, problem: Problem) -> Error {
        Error { path: self.path.to_owned(), layers: place.layers.clone(), entry: place.name().map(quote), problem }
    }

    /// The error of the `layer` at `place`, or of an outer layer that has caused it.
    pub fn broken(&self, place: &Place, layer: Option<Layer>, error: &io::Error) -> Error {
        let fault = Fault::of(error, layer, place.depth());
        self.error(&place.outer(fault.depth), fault.problem())
    }
}

/// Reads the first bytes. If the stream fails in them, they are still unpacked, and the stream then repeats its error.
fn peek(stream: &mut Output<'_>) -> (io::Cursor<Vec<u8>>, io::Result<Kind>) {
    let mut head = Vec::new();
    let read = stream.take(HEAD_BYTES as u64).read_to_end(&mut head);
    let kind = match content::recognize(&head) {
        kind @ (Kind::Database | Kind::Layer(_)) => Ok(kind),
        kind => read.map(|_| kind),
    };
    (io::Cursor::new(head), kind)
}
