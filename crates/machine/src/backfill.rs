//! Adds history from other members to a store that began with a snapshot; see [`dolmen_revlog::Log::backfill`].

use dolmen_proto::dolmen::v1::{AuthorBlock, Moment, Purge};
use dolmen_revlog::{Deaths, NewRecord};

use crate::Machine;

/// A step of a backfill.
pub enum Backfill {
    /// The superseded records in the order in which they were superseded; needed after a start.
    Order(Deaths),
    Begin,
    /// Earlier records: newest first, and all of them later than those of the previous steps.
    Records(Vec<NewRecord>),
    End(Box<Past>),
    /// The authors before a revision. Independent of the other steps.
    Authors(i64, Vec<AuthorBlock>),
}

/// Data that completes the backfilled records.
pub struct Past {
    /// All records that are superseded now.
    pub deaths: Deaths,
    /// The revision from which the history is known; `None` if not all records were received.
    pub floor: Option<i64>,
    /// The revision up to which that history is thinned out; 0 if it is not.
    pub thinned_to: i64,
    /// The revision up to which that history lacks routine objects (deleted Events, and deleted pods of
    /// built-in controllers); 0 if it has them all.
    pub routine_to: i64,
    /// When revisions were made, in order.
    pub times: Vec<Moment>,
    /// Purges that other members were asked to do.
    pub purges: Vec<Purge>,
}

impl Machine {
    /// Executes a step. The steps of a backfill are `Begin`, any number of `Records`, and `End`.
    pub fn backfill(&mut self, step: Backfill) {
        match step {
            Backfill::Order(deaths) => self.store.log().order_history(deaths),
            Backfill::Begin => self.store.log().begin_backfill(),
            Backfill::Records(records) => self.store.log().backfill(records),
            Backfill::End(past) => {
                let Past { deaths, floor, thinned_to, routine_to, times, purges } = *past;
                if self.store.log().end_backfill(deaths, floor, thinned_to, routine_to) {
                    self.times.prepend(&times, &mut self.ops);
                }
                // Backfilled records may include some that were purged here before.
                self.purges.restart_and_add(purges, &mut self.ops);
                self.commit_soon();
            }
            Backfill::Authors(before, blocks) => {
                self.authors.prepend(before, &blocks, &mut self.ops);
                self.commit_soon();
            }
        }
    }

    /// Commits without the next entry, which may take long to arrive. An entry that is being applied commits by itself.
    fn commit_soon(&mut self) {
        if self.work.is_none() {
            self.dirty = true;
            self.commit();
        }
    }
}
