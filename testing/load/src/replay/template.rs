//! A recorded key or value, and the places in which objects differ.
//!
//! Every name, id and time is replaced by another of the same length, so a copy stays valid protobuf without being
//! encoded again. A replacement depends only on the recorded text and on whose it is. So a pod keeps its uid through its
//! life, its events name that uid, and the pods of a workload share their owner and their images.

use bytes::BytesMut;
use dolmen_proto::fields::varint;

/// Whom a key or value describes, by numbers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Identity {
    pub namespace: u64,
    pub workload: u64,
    pub pod: u64,
    pub node: u64,
    /// Unix time of the object's creation.
    pub created: u64,
    /// Unix time of its last heartbeat, or of the start of its termination.
    pub changed: u64,
}

/// Whose a text is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Namespace,
    Workload,
    Pod,
    Node,
    /// Nodes that have the same images.
    NodePool,
}

const NODE_POOLS: u64 = 16;

/// What replaces a text.
#[derive(Clone, Copy, Debug)]
enum Form {
    /// A generated name: different owners get different ones.
    Name,
    Application,
    Hex,
    Uuid,
    Digits,
    /// Three digits of an IP address.
    Octet,
    /// The time of an event in nanoseconds, in hexadecimal.
    EventSuffix,
    /// So many seconds after [`Identity::created`].
    Created(u64),
    /// So many seconds after [`Identity::changed`].
    Changed(u64),
    Nanoseconds,
}

/// Texts of the recording, each with the start and the length of the part that is replaced.
const TEXTS: &[(&[u8], usize, usize, Form, Owner)] = &[
    (b"team-wq7kd", 5, 5, Form::Name, Owner::Namespace),
    (b"checkout", 0, 8, Form::Application, Owner::Workload),
    (b"7c9d8f6b54", 0, 10, Form::Name, Owner::Workload),
    (b"v2.14.3", 3, 2, Form::Digits, Owner::Workload),
    (b"zt5rw", 0, 5, Form::Name, Owner::Pod),
    (b"kube-api-access-", 16, 5, Form::Name, Owner::Pod),
    (b"18f3a7c2d94be61", 0, 16, Form::EventSuffix, Owner::Pod),
    (b"48213377", 2, 6, Form::Digits, Owner::Pod),
    (b"node-x4k2m9vq", 5, 8, Form::Name, Owner::Node),
    (b"10.128.117.203", 7, 3, Form::Octet, Owner::Node),
    (b"10.128.117.203", 11, 3, Form::Octet, Owner::Node),
    (b"10.244.186.", 7, 3, Form::Octet, Owner::Node),
    (b"10.244.186.142", 11, 3, Form::Octet, Owner::Pod),
    (b"\x10\xe8\xca\x80\xb8\x02", 1, 5, Form::Nanoseconds, Owner::Node),
];

const APPLICATIONS: [&[u8; 8]; 12] = [
    b"checkout",
    b"payments",
    b"frontend",
    b"sessions",
    b"shipping",
    b"accounts",
    b"invoices",
    b"importer",
    b"notifier",
    b"profiles",
    b"renderer",
    b"webhooks",
];
/// The characters of Kubernetes' generated names.
const NAME_CHARACTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
const HEX: &[u8; 16] = b"0123456789abcdef";
/// In the recording, heartbeats and the termination came more than this after an object's creation.
const LATER_SECONDS: u64 = 20;
/// Length of the varint of a Unix time.
const TIME_BYTES: usize = 5;

#[derive(Clone, Copy, Debug)]
struct Slot {
    at: usize,
    length: usize,
    form: Form,
    owner: Owner,
    /// A hash of the recorded text.
    salt: u64,
}

/// A key or value to copy and patch.
pub struct Template {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

impl Template {
    /// Finds the places in `bytes`. The first uid and the containers' ids belong to `own`, digests to `digests`, and
    /// other uids to `others`.
    pub fn new(bytes: &[u8], [own, digests, others]: [Owner; 3]) -> Self {
        let slot = |at: usize, length: usize, form, owner| {
            let salt = bytes[at..at + length].iter().fold(0, |salt, byte| mix(salt ^ u64::from(*byte)));
            Slot { at, length, form, owner, salt }
        };
        let (mut slots, mut times, mut has_uid, mut at) = (Vec::new(), Vec::new(), false, 0);
        while at < bytes.len() {
            let rest = &bytes[at..];
            let hex = rest.iter().take(64).take_while(|byte| HEX.contains(byte)).count();
            let id = if is_uuid(rest) {
                Some(slot(at, 36, Form::Uuid, if std::mem::replace(&mut has_uid, true) { others } else { own }))
            } else if hex == 64 {
                Some(slot(at, 64, Form::Hex, if bytes[..at].ends_with(b"containerd://") { own } else { digests }))
            } else {
                (hex >= 32).then(|| slot(at, 32, Form::Hex, own))
            };
            let texts = TEXTS.iter().filter(|(text, ..)| rest.starts_with(text));
            slots.extend(texts.map(|(_, start, length, form, owner)| slot(at + start, *length, *form, *owner)));
            times.extend(time(rest).map(|seconds| (at + 1, seconds)));
            slots.extend(id);
            at += id.map_or(1, |id| id.length);
        }
        let seconds = || times.iter().map(|(_, seconds)| *seconds);
        let created = seconds().min().unwrap_or(0);
        let changed = seconds().filter(|seconds| *seconds > created + LATER_SECONDS).min().unwrap_or(u64::MAX);
        for (at, seconds) in &times {
            let form = seconds.checked_sub(changed).map_or(Form::Created(seconds - created), Form::Changed);
            slots.push(slot(*at, TIME_BYTES, form, own));
        }
        Self { bytes: bytes.to_vec(), slots }
    }

    /// The length of every copy.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Appends the copy for `identity`.
    pub fn append(&self, identity: &Identity, out: &mut BytesMut) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        let copy = &mut out[start..];
        for slot in &self.slots {
            slot.write(identity, &mut copy[slot.at..slot.at + slot.length]);
        }
    }
}

impl Slot {
    fn write(&self, identity: &Identity, out: &mut [u8]) {
        let number = match self.owner {
            Owner::Namespace => identity.namespace,
            Owner::Workload => identity.workload,
            Owner::Pod => identity.pod,
            Owner::Node => identity.node,
            Owner::NodePool => identity.node % NODE_POOLS,
        };
        let random = mix(self.salt ^ number);
        match self.form {
            // The factor shares no divisor with 27, so no two numbers below 27^length get the same name.
            Form::Name => digits(out, NAME_CHARACTERS, number * 61_803_398_875 + (self.salt >> 16)),
            Form::Application => out.copy_from_slice(APPLICATIONS[random as usize % APPLICATIONS.len()]),
            Form::Hex => random_hex(out, random),
            Form::Uuid => {
                random_hex(out, random);
                [8, 13, 18, 23].into_iter().for_each(|at| out[at] = b'-');
                (out[14], out[19]) = (b'4', HEX[8 + random as usize % 4]);
            }
            Form::Digits => digits(out, b"0123456789", random),
            Form::Octet => digits(out, b"0123456789", 100 + random % 155),
            Form::EventSuffix => digits(out, HEX, identity.created * 1_000_000_000 + random % 1_000_000_000),
            Form::Created(seconds) => fixed_varint(out, identity.created + seconds),
            Form::Changed(seconds) => fixed_varint(out, identity.changed + seconds),
            // Whole microseconds, and enough of them to fill five bytes.
            Form::Nanoseconds => fixed_varint(out, (270_000 + mix(random ^ identity.changed) % 730_000) * 1_000),
        }
    }
}

/// A well-mixed hash of a number (SplitMix64).
pub fn mix(number: u64) -> u64 {
    let z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Writes the lowest digits of `number`.
fn digits<const BASE: usize>(out: &mut [u8], characters: &[u8; BASE], mut number: u64) {
    for digit in out.iter_mut().rev() {
        *digit = characters[(number % BASE as u64) as usize];
        number /= BASE as u64;
    }
}

fn random_hex(out: &mut [u8], mut random: u64) {
    for part in out.chunks_mut(16) {
        random = mix(random);
        digits(part, HEX, random);
    }
}

fn fixed_varint(out: &mut [u8], number: u64) {
    let last = out.len() - 1;
    for (at, byte) in out.iter_mut().enumerate() {
        *byte = ((number >> (7 * at)) as u8 & 0x7f) | if at == last { 0 } else { 0x80 };
    }
}

fn is_uuid(bytes: &[u8]) -> bool {
    let fits =
        |(at, byte): (usize, &u8)| if [8, 13, 18, 23].contains(&at) { *byte == b'-' } else { HEX.contains(byte) };
    bytes.get(..36).is_some_and(|bytes| bytes.iter().enumerate().all(fits))
}

/// The seconds of the `Time` message that starts here, if one does.
fn time(bytes: &[u8]) -> Option<u64> {
    let mut rest = bytes.strip_prefix(b"\x08")?;
    let seconds = varint(&mut rest)?;
    ((1_700_000_000..1_900_000_000).contains(&seconds) && rest.starts_with(b"\x10")).then_some(seconds)
}
