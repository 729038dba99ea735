//! The simulated network between members: delay, loss, duplicates, reordering and partitions.

use dolmen_env::Rng;
use dolmen_proto::raftpb::{Message, MessageType};

use crate::plan::{MS, Plan};

pub(crate) struct Net {
    /// `cut[from][to]`: all messages in this direction are lost.
    cut: Vec<Vec<bool>>,
    /// Arrival time of the last message on each link, if links preserve the order.
    last: Vec<Vec<u64>>,
    /// The members between which there are no faults.
    calm: Vec<bool>,
}

/// The times at which a message arrives; none if it is lost, two if it is duplicated.
pub(crate) type Arrivals = Option<(u64, Option<u64>)>;

impl Net {
    /// A network that connects all members.
    pub fn new(nodes: usize) -> Self {
        Self { cut: vec![vec![false; nodes]; nodes], last: vec![vec![0; nodes]; nodes], calm: vec![false; nodes] }
    }

    /// Removes all partitions.
    pub fn heal(&mut self) {
        self.cut.iter_mut().for_each(|row| row.fill(false));
    }

    /// Ends all faults between these members: from now on nothing is lost, duplicated or delayed.
    pub fn calm(&mut self, members: Vec<bool>) {
        for (from, row) in self.cut.iter_mut().enumerate() {
            for (to, cut) in row.iter_mut().enumerate() {
                *cut &= !(members[from] && members[to]);
            }
        }
        self.calm = members;
    }

    /// Whether messages pass in both directions.
    pub fn connects(&self, one: usize, other: usize) -> bool {
        !self.cut[one][other] && !self.cut[other][one]
    }

    /// Whether messages in this direction are lost.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut[from][to]
    }

    /// Whether there is no partition.
    pub fn is_whole(&self) -> bool {
        self.cut.iter().flatten().all(|cut| !cut)
    }

    /// Loses all messages in this direction from now on.
    pub fn cut_one_way(&mut self, from: usize, to: usize) {
        self.cut[from][to] = true;
    }

    /// Separates the members in `side` from the others.
    pub fn partition(&mut self, side: &[bool]) {
        for (from, row) in self.cut.iter_mut().enumerate() {
            for (to, cut) in row.iter_mut().enumerate() {
                *cut |= side[from] != side[to];
            }
        }
    }

    /// Draws the arrival times of a message according to the plan.
    pub fn send(
        &mut self,
        plan: &Plan,
        rng: &mut Rng,
        now: u64,
        from: usize,
        to: usize,
        message: &Message,
    ) -> Arrivals {
        if self.cut[from][to] {
            return None;
        }
        let calm = self.calm[from] && self.calm[to];
        if !calm && rng.chance(plan.loss) {
            return None;
        }
        let mut at = now + rng.range(plan.delay.0, plan.delay.1 + 1);
        if !calm && rng.chance(plan.spike.0) {
            at += rng.range(MS, plan.spike.1);
        }
        if plan.fifo {
            at = at.max(self.last[from][to]);
            self.last[from][to] = at;
        }
        // Real connections never duplicate messages. Raft tolerates duplicates, except for proposals, which would be
        // committed twice.
        let repeats = !calm && message.r#type != MessageType::MsgProp as i32 && rng.chance(plan.duplicate);
        Some((at, repeats.then(|| at + rng.range(plan.delay.0, 20 * plan.delay.1))))
    }
}

/// The name of a message's type.
pub(crate) fn kind(message: &Message) -> &'static str {
    MessageType::try_from(message.r#type).map_or("MsgUnknown", |kind| kind.as_str_name())
}
