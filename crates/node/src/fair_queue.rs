//! Self-clocked fair queueing: every flow gets the same share of the total cost, and a cheap item of an idle flow goes
//! first. A flow may be such a queue itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A proposal's id and cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) id: u64,
    pub(crate) cost: u64,
}

pub(crate) trait Queue: Default {
    /// Identifies the flow that an item belongs to, with one key for each level of nested queues.
    type Flow;

    fn push(&mut self, flow: Self::Flow, item: Item);
    fn peek(&self) -> Option<Item>;
    fn pop(&mut self) -> Option<Item>;
    /// Whether any item of a flow waits.
    fn has(&self, flow: Self::Flow) -> bool;
    /// Drops the first items of every flow while `is_over` holds for them.
    fn expire(&mut self, is_over: &impl Fn(u64) -> bool);
}

impl Queue for VecDeque<Item> {
    type Flow = ();

    fn push(&mut self, (): (), item: Item) {
        self.push_back(item);
    }

    fn peek(&self) -> Option<Item> {
        self.front().copied()
    }

    fn pop(&mut self) -> Option<Item> {
        self.pop_front()
    }

    fn has(&self, (): ()) -> bool {
        !self.is_empty()
    }

    fn expire(&mut self, is_over: &impl Fn(u64) -> bool) {
        while self.pop_front_if(|item| is_over(item.id)).is_some() {}
    }
}

#[derive(Default)]
pub(crate) struct Fair<Q> {
    /// The queue of each flow. Empty queues are removed.
    flows: BTreeMap<u64, Q>,
    /// Each flow, by the virtual time at which its first item would finish.
    order: BTreeSet<(u64, u64)>,
    /// The virtual finish time of the last item that was popped.
    now: u64,
}

impl<Q: Queue> Queue for Fair<Q> {
    type Flow = (u64, Q::Flow);

    fn push(&mut self, (key, inner): Self::Flow, item: Item) {
        let flow = self.flows.entry(key).or_insert_with(|| {
            self.order.insert((self.now + item.cost, key));
            Q::default()
        });
        flow.push(inner, item);
    }

    fn peek(&self) -> Option<Item> {
        self.flows.get(&self.order.first()?.1)?.peek()
    }

    fn pop(&mut self) -> Option<Item> {
        let (finish, key) = self.order.pop_first()?;
        self.now = finish;
        let flow = self.flows.get_mut(&key)?;
        let item = flow.pop();
        if let Some(next) = flow.peek() {
            self.order.insert((finish + next.cost, key));
        } else {
            self.flows.remove(&key);
        }
        item
    }

    fn has(&self, (key, inner): Self::Flow) -> bool {
        self.flows.get(&key).is_some_and(|flow| flow.has(inner))
    }

    fn expire(&mut self, is_over: &impl Fn(u64) -> bool) {
        self.flows.retain(|_, flow| {
            flow.expire(is_over);
            flow.peek().is_some()
        });
        self.order.retain(|(_, key)| self.flows.contains_key(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A queue with 1,000 items for each (user, connection, cost); their id is the connection.
    fn filled(flows: &[(u64, u64, u64)]) -> Fair<Fair<VecDeque<Item>>> {
        let mut queue = Fair::default();
        for &(user, id, cost) in flows {
            (0..1000).for_each(|_| queue.push((user, (id, ())), Item { id, cost }));
        }
        queue
    }

    #[test]
    fn users_get_equal_shares_and_divide_them_among_their_connections() {
        let mut queue = filled(&[(1, 0, 100), (1, 1, 10), (2, 2, 50)]);
        let mut served = [0_u64; 3];
        while served.iter().sum::<u64>() < 20_000 {
            let item = queue.pop().unwrap();
            served[item.id as usize] += item.cost;
        }
        assert!(served.iter().zip([5000, 5000, 10_000]).all(|(got, share)| got.abs_diff(share) <= 100), "{served:?}");
    }

    #[test]
    fn expired_items_leave_no_flow_behind() {
        let mut queue = filled(&[(1, 0, 1), (1, 1, 5), (2, 2, 1)]);
        queue.expire(&|id| id != 1);
        assert_eq!((queue.order.len(), queue.pop().map(|item| item.id)), (1, Some(1)));
        assert!(!queue.has((1, (0, ()))));
    }
}
