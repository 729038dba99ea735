//! Reads the few fields that the replay needs from watch responses and pages as their bytes arrive. Values are skipped,
//! never copied.

use bytes::Bytes;

use crate::grpc::{Chunks, Failure, PREFIX};

/// What matters of a watch response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct WatchResponse {
    /// The revision in the header.
    pub revision: i64,
    pub created: bool,
    pub canceled: bool,
    /// The revision of each event.
    pub events: Vec<i64>,
    pub bytes: u64,
}

/// What matters of a range response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The revision in the header.
    pub revision: i64,
    pub keys: u64,
    pub last_key: Vec<u8>,
    pub more: bool,
    pub bytes: u64,
}

enum Field {
    Number(u64),
    /// Bytes or a message, up to this position.
    Until(u64),
}

/// A position in the messages of a call.
pub struct Skimmer<C> {
    source: C,
    chunk: Bytes,
    /// Position of the chunk's first byte.
    start: u64,
    /// Position of the next byte to read; after a skip it may be beyond the chunk.
    position: u64,
}

impl<C: Chunks> Skimmer<C> {
    pub fn new(source: C) -> Self {
        Self { source, chunk: Bytes::new(), start: 0, position: 0 }
    }

    /// Reads the next message as a watch response.
    ///
    /// # Errors
    /// The stream fails or ends, or the message is malformed.
    pub async fn watch_response(&mut self) -> Result<WatchResponse, Failure> {
        let end = self.message().await?;
        let mut response = WatchResponse { bytes: end - self.position, ..Default::default() };
        while let Some(field) = self.field(end).await? {
            match field {
                (1, Field::Until(end)) => response.revision = self.revision(end).await?,
                (3, Field::Number(created)) => response.created = created != 0,
                (4, Field::Number(canceled)) => response.canceled = canceled != 0,
                (11, Field::Until(end)) => {
                    let kv_end = self.find(2, end).await?;
                    response.events.push(self.revision(kv_end).await?);
                    self.position = end;
                }
                (_, Field::Until(end)) => self.position = end,
                (_, Field::Number(_)) => {}
            }
        }
        Ok(response)
    }

    /// Reads the only message as a range response.
    ///
    /// # Errors
    /// The call fails, or the message is malformed.
    pub async fn page(mut self) -> Result<Page, Failure> {
        let end = self.message().await?;
        let mut page = Page { bytes: end - self.position, ..Default::default() };
        while let Some(field) = self.field(end).await? {
            match field {
                (1, Field::Until(end)) => page.revision = self.revision(end).await?,
                (2, Field::Until(end)) => {
                    let key_end = self.find(1, end).await?;
                    page.last_key.clear();
                    while self.position < key_end {
                        page.last_key.push(self.byte().await?);
                    }
                    page.keys += 1;
                    self.position = end;
                }
                (3, Field::Number(more)) => page.more = more != 0,
                (_, Field::Until(end)) => self.position = end,
                (_, Field::Number(_)) => {}
            }
        }
        match self.source.chunk().await? {
            Some(rest) if !rest.is_empty() => Err(Failure::Answer("more than one message".into())),
            _ => Ok(page),
        }
    }

    /// Reads the prefix of a message, and returns the message's end.
    async fn message(&mut self) -> Result<u64, Failure> {
        let mut length = 0;
        self.position += 1;
        for _ in 1..PREFIX {
            length = (length << 8) | u64::from(self.byte().await?);
        }
        Ok(self.position + length)
    }

    /// Reads a header or a key-value to its end. Both have their revision in field 3.
    async fn revision(&mut self, end: u64) -> Result<i64, Failure> {
        let mut revision = 0;
        while let Some(field) = self.field(end).await? {
            match field {
                (3, Field::Number(number)) => revision = number as i64,
                (_, Field::Until(end)) => self.position = end,
                (_, Field::Number(_)) => {}
            }
        }
        Ok(revision)
    }

    /// Goes to the content of a field before `end`, and returns the field's end.
    async fn find(&mut self, wanted: u64, end: u64) -> Result<u64, Failure> {
        while let Some((number, field)) = self.field(end).await? {
            match field {
                Field::Until(end) if number == wanted => return Ok(end),
                Field::Until(end) => self.position = end,
                Field::Number(_) => {}
            }
        }
        Err(Failure::Answer(format!("field {wanted} is missing")))
    }

    /// The next field of the message that ends at `end`; `None` once all of that message has arrived.
    async fn field(&mut self, end: u64) -> Result<Option<(u64, Field)>, Failure> {
        if self.position >= end {
            self.receive_until(end).await?;
            return Ok(None);
        }
        let (tag, number) = (self.varint().await?, self.varint().await?);
        match (tag & 7, self.position.checked_add(number)) {
            (0, _) => Ok(Some((tag >> 3, Field::Number(number)))),
            (2, Some(field_end)) if field_end <= end => Ok(Some((tag >> 3, Field::Until(field_end)))),
            _ => Err(Failure::Answer("a malformed message".into())),
        }
    }

    async fn varint(&mut self) -> Result<u64, Failure> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte().await?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Failure::Answer("a malformed number".into()))
    }

    async fn byte(&mut self) -> Result<u8, Failure> {
        if self.position >= self.start + self.chunk.len() as u64 {
            self.receive_until(self.position + 1).await?;
        }
        self.position += 1;
        Ok(self.chunk[(self.position - 1 - self.start) as usize])
    }

    async fn receive_until(&mut self, end: u64) -> Result<(), Failure> {
        while self.start + (self.chunk.len() as u64) < end {
            // Dropping the chunk first lets the connection use its buffer again.
            self.start += std::mem::take(&mut self.chunk).len() as u64;
            self.chunk =
                self.source.chunk().await?.ok_or_else(|| Failure::Answer("the server ended the call".into()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb as pb;
    use dolmen_proto::mvccpb::{Event, KeyValue};

    use super::*;
    use crate::grpc::framed;

    /// Bytes in pieces of a given size.
    struct Pieces(Bytes, usize);

    impl Chunks for Pieces {
        async fn chunk(&mut self) -> Result<Option<Bytes>, Failure> {
            Ok(Some(self.0.split_to(self.1.min(self.0.len()))).filter(|piece| !piece.is_empty()))
        }
    }

    fn kv(key: &'static str, mod_revision: i64) -> KeyValue {
        KeyValue {
            key: key.into(),
            create_revision: 2,
            mod_revision,
            value: vec![0x18; 300].into(),
            ..Default::default()
        }
    }

    fn header() -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { cluster_id: u64::MAX, revision: 900, ..Default::default() })
    }

    #[tokio::test]
    async fn events_are_found_wherever_the_bytes_are_cut() {
        let event = |revision| Event { kv: Some(kv("a", revision)), prev_kv: Some(kv("a", 5)), ..Default::default() };
        let events =
            framed(&pb::WatchResponse { header: header(), events: vec![event(7), event(800)], ..Default::default() });
        let cancel =
            framed(&pb::WatchResponse { header: header(), watch_id: -1, canceled: true, ..Default::default() });
        let bytes = Bytes::from([&events[..], &cancel[..]].concat());
        for size in [1, 2, 7, 333, 10_000] {
            let mut skimmer = Skimmer::new(Pieces(bytes.clone(), size));
            let first = skimmer.watch_response().await.expect("events");
            assert_eq!(
                (first.revision, first.events, first.bytes),
                (900, vec![7, 800], (events.len() - PREFIX) as u64)
            );
            assert!(skimmer.watch_response().await.expect("a cancellation").canceled);
            assert!(skimmer.watch_response().await.is_err());
        }
        let cut = Bytes::copy_from_slice(&events[..events.len() - 1]);
        assert!(
            Skimmer::new(Pieces(cut, 7)).watch_response().await.is_err(),
            "an event counts when all of it is there"
        );
    }

    #[tokio::test]
    async fn a_page_tells_where_the_next_begins() {
        let response =
            pb::RangeResponse { header: header(), kvs: vec![kv("first", 3), kv("last", 4)], more: true, count: 9 };
        let page = Skimmer::new(Pieces(framed(&response).freeze(), 3)).page().await.expect("a page");
        assert_eq!((page.revision, page.keys, &page.last_key[..], page.more), (900, 2, &b"last"[..], true));
    }
}
