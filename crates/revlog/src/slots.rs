//! The positions of the records of a sealed segment, in 16 bytes each, or packed into three to six.
//!
//! Readers look up records by revision, so the positions of all records are kept in memory: a footer that is read later may
//! no longer be what was verified at the start. A segment that consists mostly of history packs them: one of [`STEP`] slots
//! is stored in full, and the others as differences.

use dolmen_types::Revision;
use dolmen_types::varint::put_varint;

use crate::codec::ByteReader;
use crate::record::Slot;

/// Number of records from one full slot to the next.
pub(crate) const STEP: usize = 64;

/// The slots of a sealed segment, in revision order.
pub(crate) enum Slots {
    All(Rows),
    Thin(Thin),
}

/// All slots of a segment, in an array of fixed-size elements.
pub(crate) enum Rows {
    /// The packed slots, and the main revision to which theirs are relative.
    Packed(i64, Box<[Packed]>),
    /// Full slots, for values of at least 16 MiB, or very many changes in one request.
    Wide(Box<[Slot]>),
}

/// A [`Slot`] in 16 bytes.
#[derive(Clone, Copy)]
pub(crate) struct Packed {
    main: u32,
    offset: u32,
    /// `sub` in the upper bits, `flags` in the lower ones.
    sub: u32,
    /// `len` in the upper bits, `head` in the lower ones.
    len: u32,
}

const _: () = assert!(size_of::<Packed>() == 16);

impl Packed {
    fn new(base: i64, slot: &Slot) -> Option<Self> {
        let above = |large: u32, small: u8| (large < 1 << 24).then_some(large << 8 | u32::from(small));
        Some(Self {
            main: u32::try_from(slot.main.checked_sub(base)?).ok()?,
            offset: slot.offset,
            sub: above(slot.sub, slot.flags)?,
            len: above(slot.len, slot.head)?,
        })
    }

    fn slot(self, base: i64) -> Slot {
        let Self { main, offset, sub, len } = self;
        let main = base + i64::from(main);
        Slot { main, sub: sub >> 8, offset, len: len >> 8, head: len as u8, flags: sub as u8 }
    }
}

impl Rows {
    fn new(slots: Vec<Slot>) -> Self {
        let base = slots.first().map_or(0, |slot| slot.main);
        match slots.iter().map(|slot| Packed::new(base, slot)).collect() {
            Some(packed) => Self::Packed(base, packed),
            None => Self::Wide(slots.into()),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Packed(_, slots) => slots.len(),
            Self::Wide(slots) => slots.len(),
        }
    }

    fn get(&self, at: usize) -> Option<Slot> {
        match self {
            Self::Packed(base, slots) => slots.get(at).map(|slot| slot.slot(*base)),
            Self::Wide(slots) => slots.get(at).copied(),
        }
    }

    /// Position of the first slot at or after a revision.
    fn search(&self, rev: Revision) -> usize {
        match self {
            Self::Packed(base, slots) => search(slots, |slot| slot.slot(*base).rev(), rev),
            Self::Wide(slots) => search(slots, Slot::rev, rev),
        }
    }
}

/// All slots of a segment, each stored as its difference from the previous one.
pub(crate) struct Thin {
    /// The first of every [`STEP`] slots, and the offset in `packed` of the ones that follow it.
    marks: Box<[(Slot, u32)]>,
    packed: Box<[u8]>,
    len: usize,
    last: Revision,
}

/// Bits that tell which fields a packed slot contains. The others are the same as in the previous slot, or follow from it.
const FLAGS: u8 = 1;
const HEAD: u8 = 2;
const LEN: u8 = 4;
const MAIN: u8 = 8;
const SUB: u8 = 16;
const GAP: u8 = 32;

/// The previous slot, and the gap between it and the one before.
#[derive(Clone, Copy)]
pub(crate) struct PreviousSlot {
    slot: Slot,
    gap: u32,
}

impl PreviousSlot {
    fn end(&self) -> u32 {
        self.slot.offset + u32::from(self.slot.head) + self.slot.len
    }

    /// The expected sub revision of the next slot, if it has this main revision.
    fn sub(&self, main: i64) -> u32 {
        if main == self.slot.main { self.slot.sub.wrapping_add(1) } else { 0 }
    }

    fn pack(&mut self, slot: Slot, out: &mut Vec<u8>) {
        let (at, before) = (out.len(), self.slot);
        let gap = slot.offset - self.end();
        out.push(0);
        let mut say = |what: u8, is_new: bool, value: u64| {
            if is_new {
                out[at] |= what;
                put_varint(out, value);
            }
        };
        say(FLAGS, slot.flags != before.flags, slot.flags.into());
        say(HEAD, slot.head != before.head, slot.head.into());
        say(LEN, slot.len != before.len, slot.len.into());
        say(MAIN, slot.main != before.main.wrapping_add(1), (slot.main - before.main) as u64);
        say(SUB, slot.sub != self.sub(slot.main), slot.sub.into());
        say(GAP, gap != self.gap, gap.into());
        *self = Self { slot, gap };
    }

    fn unpack(&mut self, get: &mut ByteReader<'_>) -> Option<Slot> {
        let said = get.u8()?;
        let mut ask = |what: u8, otherwise: u64| if said & what == 0 { Some(otherwise) } else { get.varint() };
        let flags = ask(FLAGS, self.slot.flags.into())? as u8;
        let head = ask(HEAD, self.slot.head.into())? as u8;
        let len = ask(LEN, self.slot.len.into())? as u32;
        let main = self.slot.main + ask(MAIN, 1)? as i64;
        let sub = ask(SUB, self.sub(main).into())? as u32;
        let gap = ask(GAP, self.gap.into())? as u32;
        let slot = Slot { main, sub, offset: self.end() + gap, len, head, flags };
        *self = Self { slot, gap };
        Some(slot)
    }
}

impl Slots {
    /// The slots, which must be in revision order, in the smallest unpacked form.
    pub fn new(slots: Vec<Slot>) -> Self {
        Self::All(Rows::new(slots))
    }

    /// The first `records` slots.
    pub fn cut(&self, records: usize) -> Self {
        Self::new(self.iter(0).take(records).collect())
    }

    /// The same slots, packed.
    pub fn thin(&self) -> Self {
        let (mut marks, mut packed) = (Vec::with_capacity(self.len().div_ceil(STEP)), Vec::new());
        let mut before = None;
        for (at, slot) in self.iter(0).enumerate() {
            match &mut before {
                Some(before) if at % STEP != 0 => PreviousSlot::pack(before, slot, &mut packed),
                _ => {
                    // A file, and therefore its footer, is smaller than 4 GiB.
                    marks.push((slot, packed.len() as u32));
                    before = Some(PreviousSlot { slot, gap: 0 });
                }
            }
        }
        Self::Thin(Thin { marks: marks.into(), packed: packed.into(), len: self.len(), last: self.last() })
    }

    /// Whether the slots are packed.
    pub fn is_thin(&self) -> bool {
        matches!(self, Self::Thin(_))
    }

    /// Number of slots.
    pub fn len(&self) -> usize {
        match self {
            Self::All(slots) => slots.len(),
            Self::Thin(thin) => thin.len,
        }
    }

    /// Whether there are no slots.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The first revision.
    pub fn first(&self) -> Revision {
        match self {
            Self::All(slots) => slots.get(0).map(|slot| slot.rev()).unwrap_or_default(),
            Self::Thin(thin) => thin.marks.first().map(|mark| mark.0.rev()).unwrap_or_default(),
        }
    }

    /// The last revision.
    pub fn last(&self) -> Revision {
        match self {
            Self::All(slots) => {
                slots.len().checked_sub(1).and_then(|last| slots.get(last)).map(|slot| slot.rev()).unwrap_or_default()
            }
            Self::Thin(thin) => thin.last,
        }
    }

    /// The slot at a position.
    pub fn get(&self, at: usize) -> Option<Slot> {
        match self {
            Self::All(slots) => slots.get(at),
            Self::Thin(_) => self.iter(at).next(),
        }
    }

    /// Iterates over the slots from a position on.
    pub fn iter(&self, from: usize) -> Iter<'_> {
        match self {
            Self::All(slots) => Iter::All { slots, at: from },
            Self::Thin(thin) => thin.iter(from),
        }
    }

    /// Position and slot of the first record at or after a revision.
    pub fn lower_bound(&self, rev: Revision) -> Option<(usize, Slot)> {
        match self {
            Self::All(slots) => {
                let at = slots.search(rev);
                Some((at, slots.get(at)?))
            }
            Self::Thin(thin) => {
                let before = thin.marks.partition_point(|mark| mark.0.rev() <= rev).saturating_sub(1) * STEP;
                let mut slots = thin.iter(before).enumerate();
                slots.find(|(_, slot)| slot.rev() >= rev).map(|(at, slot)| (before + at, slot))
            }
        }
    }
}

impl Thin {
    fn iter(&self, from: usize) -> Iter<'_> {
        let mut iter =
            Iter::Thin { thin: self, at: from / STEP * STEP, get: ByteReader::new(&self.packed, 0), before: None };
        for _ in 0..from % STEP {
            iter.next();
        }
        iter
    }
}

/// Iterates over slots in order.
pub(crate) enum Iter<'s> {
    All { slots: &'s Rows, at: usize },
    Thin { thin: &'s Thin, at: usize, get: ByteReader<'s>, before: Option<PreviousSlot> },
}

impl Iterator for Iter<'_> {
    type Item = Slot;

    fn next(&mut self) -> Option<Slot> {
        match self {
            Self::All { slots, at } => {
                let slot = slots.get(*at)?;
                *at += 1;
                Some(slot)
            }
            Self::Thin { thin, at, get, before } => {
                let here = *at;
                *at += 1;
                match before {
                    Some(before) if here % STEP != 0 => before.unpack(get),
                    _ => {
                        let (slot, begin) = *thin.marks.get(here / STEP)?;
                        get.at = begin as usize;
                        *before = Some(PreviousSlot { slot, gap: 0 });
                        Some(slot)
                    }
                }
            }
        }
    }
}

/// Position of the first slot at or after a revision. Revisions are mostly dense, so an interpolated guess is close, and the
/// search that widens around it touches few cache lines.
pub(crate) fn search<S>(slots: &[S], rev_of: impl Fn(&S) -> Revision, rev: Revision) -> usize {
    let (Some(first), Some(last)) = (slots.first().map(&rev_of), slots.last().map(&rev_of)) else { return 0 };
    if rev.main <= first.main || rev.main > last.main {
        return slots.partition_point(|slot| rev_of(slot) < rev);
    }
    // An inexact guess is good enough, and a division of floats is far cheaper than one of integers of 128 bits.
    let into = (rev.main - first.main) as f64 / (last.main - first.main) as f64;
    let mut guess = ((into * (slots.len() - 1) as f64) as usize).min(slots.len() - 1);
    let mut found = rev_of(&slots[guess]);
    if found.main == rev.main && found.sub != rev.sub {
        // The changes of one request follow each other.
        guess = guess.saturating_add_signed((rev.sub - found.sub) as isize).min(slots.len() - 1);
        found = rev_of(&slots[guess]);
    }
    if found == rev {
        return guess;
    }
    let (mut low, mut high, mut step) = (0, slots.len(), 4);
    if found < rev {
        low = guess + 1;
        while low + step < slots.len() {
            if rev_of(&slots[low + step]) >= rev {
                high = low + step;
                break;
            }
            (low, step) = (low + step + 1, step * 4);
        }
    } else {
        high = guess;
        while high > step {
            if rev_of(&slots[high - step]) < rev {
                low = high - step + 1;
                break;
            }
            (high, step) = (high - step, step * 4);
        }
    }
    low + slots[low..high].partition_point(|slot| rev_of(slot) < rev)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{KEY_INSIDE, TOMBSTONE};

    #[test]
    fn thin_slots_are_the_same_slots_in_a_few_bytes_each() {
        let (mut slots, mut offset) = (Vec::new(), 32);
        for at in 0..1000_u32 {
            // Repeated revisions, gaps, and an occasional large value.
            let jump = if at > 500 { 1 << 40 } else { 0 };
            let (main, sub) = (i64::from(2 + at / 3 * 2) + jump, at % 3 * if at % 51 == 2 { 1 << 30 } else { 1 });
            let (len, head) = (at % 90 * if at % 80 == 1 { 1 << 16 } else { 1 }, 12 + (at / 100) as u8);
            let flags = if at % 9 == 0 { TOMBSTONE } else { KEY_INSIDE };
            slots.push(Slot { main, sub, offset, len, head, flags });
            offset += u32::from(head) + len + at % 5;
        }
        for len in [0, 1, 64, 65, 1000] {
            let all = Slots::new(slots[..len].to_vec());
            let thin = all.thin();
            assert!(thin.is_thin() && thin.iter(0).eq(all.iter(0)));
            assert_eq!((thin.len(), thin.first(), thin.last()), (len, all.first(), all.last()));
            for at in 0..len + 130 {
                assert_eq!(thin.get(at), all.get(at));
            }
            let revs = slots[..len]
                .iter()
                .flat_map(|slot| [-1, 0, 1].map(|by| Revision::new(slot.main, i64::from(slot.sub) + by)));
            for rev in revs.chain([Revision::default(), Revision::new(i64::MAX, 0)]) {
                assert_eq!(thin.lower_bound(rev), all.lower_bound(rev), "{rev:?} of {len}");
            }
            if let Slots::Thin(thin) = thin {
                assert!(thin.packed.len() <= len * 6, "{}", thin.packed.len());
            }
        }
    }

    #[test]
    fn interpolation_search_agrees_with_binary_search() {
        for spread in [1, 2, 7, 1000] {
            let mut main = 5;
            let mut slots = Vec::new();
            for at in 0..500_i64 {
                // Deliberately uneven: repeated revisions, gaps, and a jump.
                main += if at % 11 < 3 { 0 } else { at % spread + 1 } + if at == 300 { 1 << 40 } else { 0 };
                slots.push(Slot { main, sub: at as u32, offset: 0, len: 0, head: 0, flags: 0 });
            }
            for len in [0, 1, 2, 3, 50, 500] {
                let slots = &slots[..len];
                for slot in slots.iter().chain([&Slot { main: 0, sub: 0, offset: 0, len: 0, head: 0, flags: 0 }]) {
                    for rev in [-1, 0, 1].map(|by| Revision::new(slot.main + by, i64::from(slot.sub))) {
                        assert_eq!(
                            search(slots, Slot::rev, rev),
                            slots.partition_point(|slot| slot.rev() < rev),
                            "{rev:?}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn packed_slots_unpack_and_what_does_not_fit_is_kept_wide() {
        let slot = |main, sub, len| Slot { main, sub, offset: u32::MAX, len, head: 255, flags: 129 };
        let most = (1 << 24) - 1;
        let fits = vec![slot(1 << 40, 0, 0), slot((1 << 40) + i64::from(u32::MAX), most, most)];
        for (slots, packed) in [
            (fits, true),
            (vec![slot(5, 0, 1 << 24)], false),
            (vec![slot(5, 1 << 24, 1)], false),
            (vec![slot(5, 0, 1), slot(5 + (1 << 32), 0, 1)], false),
        ] {
            let rows = Rows::new(slots.clone());
            assert_eq!(matches!(rows, Rows::Packed(..)), packed);
            assert!((0..=slots.len()).all(|at| rows.get(at) == slots.get(at).copied()));
            assert_eq!(rows.search(slots[slots.len() - 1].rev()), slots.len() - 1);
        }
    }

    #[test]
    fn dense_revisions_are_found_in_a_few_steps() {
        let revisions: Vec<Revision> = (2..100_000).map(|main| Revision::new(main, 0)).collect();
        for at in (1..revisions.len()).step_by(997) {
            let steps = std::cell::Cell::new(0);
            let rev_of = |rev: &Revision| {
                steps.set(steps.get() + 1);
                *rev
            };
            assert_eq!(search(&revisions, rev_of, revisions[at]), at);
            assert!(steps.get() <= 8, "{} steps to position {at}", steps.get());
        }
    }
}
