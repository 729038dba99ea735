//! The matrix: each cell is a lasting fault, on the leader or a follower, and then an event.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::run::Result;

/// The member that has the fault.
pub const FAULTY: usize = 0;

/// The schedule, in seconds since the client started. A fault outlasts the request timeout before the event comes.
pub const FAULT_AT: f64 = 2.0;
pub const EVENT_AT: f64 = 15.0;
pub const END: f64 = 47.0;
pub const CALL_TIMEOUT: f64 = 5.0;
/// One lease is due between the fault and the event, and one after the event.
pub const ABANDONED_TTLS: [u32; 2] = [6, 18];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    SlowDisk { millis: u32 },
    HungDisk,
    FullDisk,
    Down,
    Paused,
    Link(LinkFault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    Isolated,
    Cut,
    OneWay,
    Slow,
}

impl Fault {
    /// Whether the member cannot be part of a quorum, so that its health checks should fail.
    pub fn disables(self) -> bool {
        matches!(self, Self::HungDisk | Self::Down | Self::Paused | Self::Link(LinkFault::Isolated | LinkFault::OneWay))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    KillLeader,
    RollingRestart,
    ReplaceFaulty,
    ReplaceOther,
    MoveLeader,
    Burst,
}

/// Each fault with its name and its description on the page.
pub const FAULTS: &[(Fault, &str, &str)] = &[
    (Fault::SlowDisk { millis: 200 }, "slow-disk", "each sync takes 200 ms"),
    (Fault::SlowDisk { millis: 1100 }, "very-slow-disk", "each sync takes 1.1 s, longer than the election timeout"),
    (Fault::HungDisk, "hung-disk", "no sync returns"),
    (Fault::FullDisk, "full-disk", "another file takes every free byte"),
    (Fault::Link(LinkFault::Isolated), "isolated", "its links to both peers are cut; clients still reach it"),
    (Fault::Link(LinkFault::Cut), "cut-link", "its link to one follower is cut"),
    (Fault::Link(LinkFault::OneWay), "one-way-link", "it sends to its peers, but receives nothing from them"),
    (Fault::Link(LinkFault::Slow), "slow-link", "its links to both peers take 200 ms each way"),
    (Fault::Paused, "paused", "SIGSTOP"),
    (Fault::Down, "down", "SIGKILL"),
    (Fault::None, "none", "no fault"),
];

/// Like [`FAULTS`].
pub const EVENTS: &[(Event, &str, &str)] = &[
    (Event::KillLeader, "kill-leader", "the current leader is killed, and started again after 20 s"),
    (Event::RollingRestart, "rolling-restart", "each member is restarted once all pass `/readyz` and `/health`"),
    (Event::ReplaceFaulty, "replace-faulty", "the faulty member is removed, and a new one without the fault is added"),
    (Event::ReplaceOther, "replace-other", "a healthy follower is removed, and a new one is added"),
    (Event::MoveLeader, "move-leader", "to the faulty member if it began as a follower, otherwise to a healthy one"),
    (Event::Burst, "burst", "200 writers put five values of 4 KiB each"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    /// `FAULT/ROLE/EVENT`.
    pub name: String,
    pub fault: Fault,
    /// Whether the faulty member leads when the fault begins.
    pub on_leader: bool,
    pub event: Event,
}

impl Cell {
    /// Whether each part of `pattern`, such as `hung-disk/burst`, is a part of the name.
    pub fn matches(&self, pattern: &str) -> bool {
        pattern.split('/').all(|wanted| self.name.split('/').any(|part| part == wanted))
    }
}

pub fn all() -> Vec<Cell> {
    let mut cells = Vec::new();
    for &(fault, fault_name, _) in FAULTS {
        for (on_leader, role) in [(true, "leader"), (false, "follower")] {
            for &(event, event_name, _) in EVENTS {
                cells.push(Cell { name: format!("{fault_name}/{role}/{event_name}"), fault, on_leader, event });
            }
        }
    }
    cells.retain(|cell| cell.fault != Fault::None || cell.on_leader);
    cells
}

/// The cells that match one of the patterns, which are separated by commas.
pub fn select(patterns: &str) -> Result<Vec<Cell>> {
    let mut cells = all();
    if let Some(unknown) = patterns.split(',').find(|pattern| !cells.iter().any(|cell| cell.matches(pattern))) {
        return Err(format!("no cell matches {unknown:?}; --list names them"));
    }
    cells.retain(|cell| patterns.split(',').any(|pattern| cell.matches(pattern)));
    Ok(cells)
}

pub fn draw(mut cells: Vec<Cell>, count: usize, seed: u64) -> Vec<Cell> {
    cells.sort_by_cached_key(|cell| {
        let mut hasher = DefaultHasher::new();
        (seed, &cell.name).hash(&mut hasher);
        hasher.finish()
    });
    cells.truncate(count);
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_parts_and_a_typo_is_an_error() {
        assert_eq!(select("slow-disk/burst,down/leader/burst").map(|cells| cells.len()), Ok(3));
        assert!(select("down,slow").is_err());
    }

    #[test]
    fn the_seed_decides_the_draw() {
        assert_eq!(draw(all(), 20, 1), draw(all(), 20, 1));
        assert_ne!(draw(all(), 20, 1), draw(all(), 20, 2));
    }
}
