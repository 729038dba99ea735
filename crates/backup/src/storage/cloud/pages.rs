//! Checks each page of a listing before `object_store` parses it.
//!
//! The library takes any document without a token for the last page, and fails a whole page for one key that is not a
//! valid path. S3 and Google use one format for pages, and Azure another.

use std::ops::Range;

use bytes::Bytes;
use http::Uri;
use object_store::path::Path;
use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};

/// The number of entries in a full page of Azure, unless the request asks for fewer.
const AZURE_PAGE: usize = 5000;

/// A request for one page of a listing.
pub(super) struct PageRequest {
    is_azure: bool,
    /// The token from the page before; empty for the first page.
    token: String,
}

impl PageRequest {
    /// `None` if the URL is not that of a listing.
    pub(super) fn of(uri: &Uri) -> Option<Self> {
        let query = uri.query()?.as_bytes();
        let value = |wanted: &str| form_urlencoded::parse(query).find(|(name, _)| name == wanted).map(|pair| pair.1);
        let is_azure = value("comp").is_some_and(|operation| operation == "list");
        let token = value(if is_azure { "marker" } else { "continuation-token" }).unwrap_or_default().into_owned();
        (is_azure || value("list-type").is_some()).then_some(Self { is_azure, token })
    }

    /// Returns the page without the entries that cannot be objects or folders of a repository.
    ///
    /// # Errors
    /// Why the listing may be incomplete.
    pub(super) fn check(&self, body: Bytes) -> Result<Bytes, &'static str> {
        let page =
            Page::parse(&as_utf8(&body)).map_err(|Malformed| "the object store's response is not a whole listing")?;
        let (token, size) = if self.is_azure {
            (&page.next_marker, page.size.or(Some(AZURE_PAGE)))
        } else {
            (&page.next_continuation_token, page.size)
        };
        // The last page says that it is the last: on Azure with an empty token, and elsewhere with `IsTruncated`.
        let says_nothing = token.is_none() && page.is_truncated.is_none();
        match token.as_deref().filter(|token| !token.is_empty()) {
            Some(token) if token == self.token => Err("the object store repeats a page instead of continuing"),
            None if page.is_truncated == Some(true) => {
                Err("the object store has more names, but gave no continuation token, as ListObjectsV2 requires")
            }
            None if says_nothing && size.is_some_and(|size| size > 0 && page.entries >= size) => {
                Err("the object store did not say whether more names follow a full page")
            }
            _ => Ok(without(body, &page.foreign)),
        }
    }
}

/// Replaces each byte that is not UTF-8 with a control character, which no valid name has. The XML reader would reject the
/// whole document for such a byte. All positions stay the same.
fn as_utf8(xml: &[u8]) -> Vec<u8> {
    let mut replaced = Vec::with_capacity(xml.len());
    for chunk in xml.utf8_chunks() {
        replaced.extend_from_slice(chunk.valid().as_bytes());
        replaced.extend(chunk.invalid().iter().map(|_| 0x01));
    }
    replaced
}

struct Malformed;

impl From<quick_xml::Error> for Malformed {
    fn from(_: quick_xml::Error) -> Self {
        Self
    }
}

#[derive(Default)]
struct Page {
    is_truncated: Option<bool>,
    next_continuation_token: Option<String>,
    next_marker: Option<String>,
    /// The number of entries in a full page.
    size: Option<usize>,
    entries: usize,
    /// Where the entries with invalid names are in the document.
    foreign: Vec<Range<usize>>,
}

impl Page {
    fn parse(xml: &[u8]) -> Result<Self, Malformed> {
        let mut document = Document::new(xml);
        let (root, _) = document.next_child()?.ok_or(Malformed)?;
        // Clones of S3 have various names for `ListBucketResult`.
        let name = root.local_name().into_inner();
        if !name.starts_with("List") && name != "EnumerationResults" {
            return Err(Malformed);
        }
        let mut page = Self::default();
        while let Some((element, begin)) = document.next_child()? {
            match element.local_name().into_inner() {
                "IsTruncated" => {
                    page.is_truncated = Some(matches!(&*document.value(&element)?.to_lowercase(), "true" | "1"));
                }
                "NextContinuationToken" => page.next_continuation_token = Some(document.value(&element)?),
                "NextMarker" => page.next_marker = Some(document.value(&element)?),
                "MaxKeys" | "MaxResults" => page.size = document.value(&element)?.parse().ok(),
                "Blobs" => {
                    while let Some((element, begin)) = document.next_child()? {
                        page.read_entry(&mut document, &element, begin)?;
                    }
                }
                _ => page.read_entry(&mut document, &element, begin)?,
            }
        }
        Ok(page)
    }

    /// Reads an element to its end, and counts it if it is an object or a folder.
    fn read_entry(&mut self, document: &mut Document, entry: &BytesStart, begin: usize) -> Result<(), Malformed> {
        let is_folder = match entry.local_name().into_inner() {
            "Contents" | "Blob" => false,
            "CommonPrefixes" | "BlobPrefix" => true,
            _ => return document.content(entry).map(drop),
        };
        let mut is_foreign = false;
        while let Some((field, _)) = document.next_child()? {
            let content = document.content(&field)?;
            if matches!(field.local_name().into_inner(), "Key" | "Name" | "Prefix") {
                is_foreign |= !text(content).is_some_and(|name| is_valid(&name, is_folder));
            }
        }
        self.entries += 1;
        self.foreign.extend(is_foreign.then(|| begin..document.position()));
        Ok(())
    }
}

/// Whether the library keeps a name as it is. It would take `log/a/`, which marks a folder, for the object `log/a`.
fn is_valid(name: &str, is_folder: bool) -> bool {
    let name = name.strip_suffix('/').filter(|_| is_folder).unwrap_or(name);
    !name.is_empty() && Path::parse(name).is_ok_and(|path| path.as_ref() == name)
}

/// Reads XML element by element.
struct Document<'x> {
    xml: &'x [u8],
    reader: Reader<&'x [u8]>,
}

impl<'x> Document<'x> {
    fn new(xml: &'x [u8]) -> Self {
        let mut reader = Reader::from_reader(xml);
        reader.config_mut().expand_empty_elements = true;
        Self { xml, reader }
    }

    /// The number of bytes that have been read. The reader's own count leaves out the byte order mark that Azure sends.
    fn position(&self) -> usize {
        self.xml.len() - self.reader.get_ref().len()
    }

    /// Enters the next child of the current element, and returns where it begins; `None` at the element's end.
    fn next_child(&mut self) -> Result<Option<(BytesStart<'x>, usize)>, Malformed> {
        loop {
            match self.reader.read_event()? {
                Event::Start(element) => return Ok(Some((element, self.last_tag()))),
                Event::End(_) => return Ok(None),
                Event::Eof => return Err(Malformed),
                _ => {}
            }
        }
    }

    /// Where the tag begins that was read last.
    fn last_tag(&self) -> usize {
        self.xml[..self.position()].iter().rposition(|byte| *byte == b'<').unwrap_or(0)
    }

    /// Leaves the current element, and returns what is between its tags.
    fn content(&mut self, element: &BytesStart) -> Result<&'x [u8], Malformed> {
        let begin = self.position();
        self.reader.read_to_end(element.name())?;
        Ok(&self.xml[begin..self.last_tag().max(begin)])
    }

    fn value(&mut self, element: &BytesStart) -> Result<String, Malformed> {
        text(self.content(element)?).ok_or(Malformed)
    }
}

/// The text of an element, without the white space around it, as the library reads it.
fn text(content: &[u8]) -> Option<String> {
    let content = str::from_utf8(content).ok()?.trim();
    match content.strip_prefix("<![CDATA[").and_then(|rest| rest.strip_suffix("]]>")) {
        Some(literal) => Some(literal.to_owned()),
        None => Some(unescape(content).ok()?.into_owned()),
    }
}

fn without(body: Bytes, parts: &[Range<usize>]) -> Bytes {
    if parts.is_empty() {
        return body;
    }
    let (mut kept, mut at) = (Vec::with_capacity(body.len()), 0);
    for part in parts {
        kept.extend_from_slice(&body[at..part.start]);
        at = part.end;
    }
    kept.extend_from_slice(&body[at..]);
    kept.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const S3: &str = "/b?continuation-token=a%26b&list-type=2";
    const AZURE: &str = "/b?restype=container&comp=list&marker=a%26b";

    fn check(url: &str, body: &[u8]) -> Result<Bytes, &'static str> {
        PageRequest::of(&url.parse().expect("a URL")).expect("a listing").check(body.to_vec().into())
    }

    #[test]
    fn a_page_that_may_not_be_the_last_needs_a_new_token() {
        let s3 = |more: &str| format!("<ListBucketResult>{more}<Contents><Key>a</Key></Contents></ListBucketResult>");
        let azure = |blobs: usize, more: &str| {
            let blobs = "<Blob><Name>a</Name></Blob>".repeat(blobs);
            format!(
                "\u{feff}<?xml version=\"1.0\"?><EnumerationResults><Blobs>{blobs}</Blobs>{more}</EnumerationResults>"
            )
        };
        for (url, body, is_good) in [
            (S3, s3(""), true),
            (S3, s3("<MaxKeys>1</MaxKeys><IsTruncated>false</IsTruncated>"), true),
            (S3, s3("<IsTruncated>true</IsTruncated><NextContinuationToken>c</NextContinuationToken>"), true),
            (S3, "<ListBucketResult/>".into(), true),
            (S3, s3("<IsTruncated>true</IsTruncated>"), false),
            (S3, s3("<IsTruncated> True </IsTruncated><NextContinuationToken/>"), false),
            (S3, s3("<IsTruncated>true</IsTruncated><NextMarker>a</NextMarker>"), false),
            (S3, s3("<NextContinuationToken>a&amp;b</NextContinuationToken>"), false),
            (S3, s3("<MaxKeys>1</MaxKeys>"), false),
            (S3, s3("").replace("</ListBucketResult>", ""), false),
            (S3, "<Error><Code>InternalError</Code></Error>".into(), false),
            (S3, "<html><body>Please log in</body></html>".into(), false),
            (S3, String::new(), false),
            (AZURE, azure(0, ""), true),
            (AZURE, azure(AZURE_PAGE, "<NextMarker />"), true),
            (AZURE, azure(1, "<NextMarker>c</NextMarker>"), true),
            (AZURE, azure(AZURE_PAGE, ""), false),
            (AZURE, azure(2, "<MaxResults>2</MaxResults>"), false),
            (AZURE, azure(1, "<NextMarker>a&amp;b</NextMarker>"), false),
        ] {
            assert_eq!(check(url, body.as_bytes()).ok(), is_good.then(|| body.clone().into()), "{body:.200}");
        }
    }

    #[test]
    fn entries_with_invalid_names_are_left_out() {
        let invalid: [&[u8]; 9] =
            [b"a//b", b"/a", b"a/../b", b"a/./b", b"a/&#x1;", b"a/&#x0;", b"a/\xff", b"a/b//", b"<![CDATA[a//b]]>"];
        for (url, root, entry, valid) in [
            (
                S3,
                "<ListBucketResult>\n|</ListBucketResult>",
                "<Contents><Key>|</Key><Size>1</Size></Contents>",
                "a/&lt;",
            ),
            (S3, "<ListBucketResult>|</ListBucketResult>", "<CommonPrefixes><Prefix>|</Prefix></CommonPrefixes>", "a/"),
            (
                AZURE,
                "\u{feff}<EnumerationResults><Blobs>|</Blobs></EnumerationResults>",
                "<Blob><Name>|</Name></Blob>",
                "a",
            ),
        ] {
            let within = |tags: &str, content: &[u8]| {
                let (open, close) = tags.split_once('|').expect("a place");
                [open.as_bytes(), content, close.as_bytes()].concat()
            };
            let page =
                |names: &[&[u8]]| within(root, &names.iter().flat_map(|name| within(entry, name)).collect::<Vec<_>>());
            let valid = valid.as_bytes();
            for name in invalid {
                assert_eq!(
                    check(url, &page(&[name, valid, name, valid])),
                    Ok(page(&[valid, valid]).into()),
                    "{name:?}"
                );
            }
        }
        assert!(!is_valid("log/a/", false));
    }
}
