//! What a client has recorded, and the rules for its watches.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

use dolmen_harness::run::Result;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub revision: i64,
    pub key: String,
    /// `None` for a deletion.
    pub value_bytes: Option<usize>,
}

#[derive(Default)]
pub struct Ledger {
    /// The result of the last command, until it is taken.
    pub reply: Option<Result<String>>,
    pub watches: BTreeMap<String, Watch>,
    pub renewals: usize,
    pub lease_lost: bool,
}

#[derive(Default)]
pub struct Watch {
    pub start_revision: i64,
    pub events: Vec<Event>,
    pub headers: Vec<Header>,
    pub breaks: usize,
    /// Why the library has given up the watch.
    pub end: Option<String>,
}

/// The header of a response with events, or of a progress notification.
pub struct Header {
    pub revision: i64,
    term: i64,
    /// The number of events up to the end of this response.
    delivered: usize,
    /// The number of breaks before this response.
    stream: usize,
}

impl Ledger {
    pub fn add(&mut self, line: &str) -> Result {
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["ok", result @ ..] => self.reply = Some(Ok(result.join(" "))),
            ["error", why @ ..] => self.reply = Some(Err(why.join(" "))),
            ["event", name, kind @ ("PUT" | "DELETE"), revision, key, size] => {
                let value_bytes = (*kind == "PUT").then_some(parse(size)?);
                self.watch(name).events.push(Event { revision: parse(revision)?, key: key.to_string(), value_bytes });
            }
            ["header", name, revision, term] => {
                let watch = self.watch(name);
                let (delivered, stream) = (watch.events.len(), watch.breaks);
                watch.headers.push(Header { revision: parse(revision)?, term: parse(term)?, delivered, stream });
            }
            ["broken", name, ..] => self.watch(name).breaks += 1,
            ["ended", name, why @ ..] => {
                self.watch(name).end.get_or_insert(why.join(" "));
            }
            ["renewed"] => self.renewals += 1,
            ["lost"] => self.lease_lost = true,
            _ => return Err(format!("invalid line in the ledger: {line:?}")),
        }
        Ok(())
    }

    pub fn watch(&mut self, name: &str) -> &mut Watch {
        self.watches.entry(name.to_owned()).or_default()
    }
}

pub fn parse<T: FromStr>(word: &str) -> Result<T> {
    word.parse().map_err(|_| format!("invalid number in the ledger: {word:?}"))
}

impl Watch {
    /// The watch has delivered `history` from its start on: every event, once, and in order.
    pub fn check_events(&self, history: &[Event]) -> Result {
        let last = history.last().map_or(0, |event| event.revision);
        let expected: Vec<&Event> = history.iter().filter(|event| event.revision >= self.start_revision).collect();
        // A write that timed out may be applied after the end of the history.
        let seen: Vec<&Event> = self.events.iter().filter(|event| event.revision <= last).collect();
        if seen == expected {
            return Ok(());
        }
        let same = seen.iter().zip(&expected).take_while(|(seen, expected)| seen == expected).count();
        let difference = format!("{:?} came in place of {:?}", seen.get(same), expected.get(same));
        Err(format!("{} of {} events arrived; {difference}", seen.len(), expected.len()))
    }

    /// A header lies between the events before and after it, and the headers of a stream never fall.
    pub fn check_headers(&self) -> Result {
        for Header { revision, delivered, .. } in &self.headers {
            let (before, after) = self.events.split_at(*delivered);
            if let Some(event) = after.first().filter(|event| event.revision <= *revision) {
                return Err(format!("an event of revision {} arrived after a header of {revision}", event.revision));
            }
            if let Some(event) = before.last().filter(|event| event.revision > *revision) {
                return Err(format!("a header of revision {revision} follows an event of {}", event.revision));
            }
        }
        for [earlier, later] in self.headers.array_windows() {
            // After a break, the watch may continue at a member that is behind.
            if earlier.stream == later.stream && earlier.revision > later.revision {
                return Err(format!("the header fell from revision {} to {}", earlier.revision, later.revision));
            }
        }
        Ok(())
    }

    /// The first header that covers `revision` has one of the terms that reads had before and after it.
    pub fn check_term(&self, revision: i64, terms: &RangeInclusive<i64>) -> Result {
        match self.headers.iter().find(|header| header.revision >= revision) {
            Some(header) if terms.contains(&header.term) => Ok(()),
            Some(header) => {
                Err(format!("revision {revision} came with term {}, and reads with {terms:?}", header.term))
            }
            None => Err(format!("no header covers revision {revision}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: &str = "event w PUT 2 a 1";
    const DELETE: &str = "event w DELETE 5 a 0";

    fn watch(lines: &[&str]) -> Watch {
        let mut ledger = Ledger::default();
        lines.iter().for_each(|line| ledger.add(line).unwrap());
        ledger.watches.remove("w").unwrap()
    }

    #[test]
    fn lost_repeated_swapped_and_altered_events_are_found() {
        let history = watch(&[PUT, DELETE]).events;
        assert_eq!(watch(&[PUT, "broken w", DELETE, "event w PUT 6 a 1"]).check_events(&history), Ok(()));
        for lines in [&[DELETE][..], &[PUT], &[PUT, DELETE, DELETE], &[DELETE, PUT], &["event w PUT 2 a 0", DELETE]] {
            assert!(watch(lines).check_events(&history).is_err(), "{lines:?}");
        }
    }

    #[test]
    fn headers_that_are_ahead_behind_or_falling_are_found() {
        assert_eq!(watch(&[PUT, "header w 4 2", "broken w", "header w 3 2", DELETE]).check_headers(), Ok(()));
        for lines in
            [[PUT, "header w 5 2", DELETE], [PUT, DELETE, "header w 4 2"], [PUT, "header w 4 2", "header w 3 2"]]
        {
            assert!(watch(&lines).check_headers().is_err(), "{lines:?}");
        }
    }

    #[test]
    fn a_term_that_no_read_had_is_found() {
        let watch = watch(&[PUT, "header w 2 2", DELETE, "header w 5 3"]);
        assert_eq!([2..=2, 3..=4, 4..=4].map(|terms| watch.check_term(5, &terms).is_ok()), [false, true, false]);
    }
}
