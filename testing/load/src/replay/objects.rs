//! The objects of a cluster: how many the store holds, and the key and the value of each.
//!
//! Pods are numbered in the order of their creation. The store starts with the first [`Objects::pods`], and each lifecycle
//! creates the next one and deletes the oldest.

use std::cell::Cell;

use bytes::{BufMut, Bytes, BytesMut};

use super::rates::{EVENTS_PER_POD, Rates};
use super::template::{Identity, Owner, Template, mix};

/// The versions of a pod, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Created,
    Bound,
    Starting,
    Running,
    Terminating,
    Terminated,
}

const PODS: [&[u8]; 6] = [
    include_bytes!("stored/pod-created.bin"),
    include_bytes!("stored/pod-bound.bin"),
    include_bytes!("stored/pod-starting.bin"),
    include_bytes!("stored/pod-running.bin"),
    include_bytes!("stored/pod-terminating.bin"),
    include_bytes!("stored/pod-terminated.bin"),
];
const EVENTS: [&[u8]; EVENTS_PER_POD] = [
    include_bytes!("stored/event-scheduled.bin"),
    include_bytes!("stored/event-pulled.bin"),
    include_bytes!("stored/event-created.bin"),
    include_bytes!("stored/event-started.bin"),
];
const NODE: &[u8] = include_bytes!("stored/node.bin");
const LEASE: &[u8] = include_bytes!("stored/lease.bin");

const POD_KEY: &str = "/registry/pods/team-wq7kd/checkout-7c9d8f6b54-zt5rw";
/// Without its last digit, which is the event's index.
const EVENT_KEY: &str = "/registry/events/team-wq7kd/checkout-7c9d8f6b54-zt5rw.18f3a7c2d94be61";
const NODE_KEY: &str = "/registry/minions/node-x4k2m9vq";
const LEASE_KEY: &str = "/registry/leases/kube-node-lease/node-x4k2m9vq";
/// What the provider `aescbc` puts before a vector and the padded blocks, of 16 bytes each.
const ENCRYPTED: &[u8] = b"k8s:enc:aescbc:v1:key1:";

const PODS_PER_WORKLOAD: u64 = 20;
const PODS_PER_NAMESPACE: u64 = 1_000;
/// A pod runs this long at least, however few objects the store holds.
const SHORTEST_LIFE_SECONDS: f64 = 10.0;
const EVENT_LIFE_SECONDS: f64 = 3_600.0;
const NODE_AGE_SECONDS: u64 = 7 * 86_400;

/// The templates of a key and its value.
struct Shape {
    key: Template,
    value: Template,
}

impl Shape {
    fn new(key: &str, value: &[u8], owners: [Owner; 3]) -> Self {
        Self { key: Template::new(key.as_bytes(), owners), value: Template::new(value, owners) }
    }
}

/// All objects of a run.
pub struct Objects {
    pub nodes: u64,
    pub pods: u64,
    /// Pods created in a second.
    pub lifecycles: f64,
    /// How long the store keeps an event.
    pub event_life_seconds: f64,
    /// Unix time of the run's start.
    epoch: u64,
    /// For encrypted values: the state of their random bytes.
    cipher: Option<Cell<u64>>,
    pod: [Shape; 6],
    event: [Shape; EVENTS_PER_POD],
    node: Shape,
    lease: Shape,
}

/// One version of one object.
#[derive(Clone, Copy)]
pub struct Object<'a> {
    shape: &'a Shape,
    identity: Identity,
    cipher: Option<&'a Cell<u64>>,
}

impl Objects {
    /// The `share` of a cluster's objects, for a run that starts at the Unix time `epoch`.
    pub fn new(rates: &Rates, share: f64, epoch: u64, encrypted: bool) -> Self {
        let of_node = [Owner::Node, Owner::NodePool, Owner::Node];
        Self {
            nodes: (rates.nodes * share).ceil() as u64,
            pods: (rates.pods * share).max(rates.lifecycles * SHORTEST_LIFE_SECONDS).ceil() as u64,
            lifecycles: rates.lifecycles,
            event_life_seconds: EVENT_LIFE_SECONDS * share,
            epoch,
            cipher: encrypted.then(|| Cell::new(mix(epoch))),
            pod: PODS.map(|value| Shape::new(POD_KEY, value, [Owner::Pod, Owner::Workload, Owner::Workload])),
            event: std::array::from_fn(|nth| Shape::new(&format!("{EVENT_KEY}{nth}"), EVENTS[nth], [Owner::Pod; 3])),
            node: Shape::new(NODE_KEY, NODE, of_node),
            lease: Shape::new(LEASE_KEY, LEASE, of_node),
        }
    }

    /// Sets the number of pods so that their values take `bytes`.
    pub fn set_pod_bytes(&mut self, bytes: u64) {
        self.pods = bytes.div_ceil(self.pod(0, Stage::Running).value_size() as u64);
    }

    /// A node, with its heartbeat at this second of the run.
    pub fn node(&self, node: u64, second: u64) -> Object<'_> {
        self.object(&self.node, self.node_identity(node, second))
    }

    /// A node's lease, renewed at this second of the run.
    pub fn lease(&self, node: u64, second: u64) -> Object<'_> {
        self.object(&self.lease, self.node_identity(node, second))
    }

    pub fn pod(&self, pod: u64, stage: Stage) -> Object<'_> {
        self.object(&self.pod[stage as usize], self.pod_identity(pod))
    }

    /// The nth event of a pod.
    pub fn event(&self, pod: u64, nth: usize) -> Object<'_> {
        self.object(&self.event[nth], self.pod_identity(pod))
    }

    /// The number of events that the store starts with.
    pub fn past_events(&self) -> u64 {
        (self.event_life_seconds * self.lifecycles) as u64 * EVENTS_PER_POD as u64
    }

    /// One of those, the oldest first. Its pod is gone.
    pub fn past_event(&self, number: u64) -> Object<'_> {
        /// Beyond the pods of any run.
        const FIRST_POD: u64 = 10_000_000;
        let (pod, nth) = (number / EVENTS_PER_POD as u64, number as usize % EVENTS_PER_POD);
        let created = self.epoch - self.event_life_seconds as u64 + (pod as f64 / self.lifecycles) as u64;
        self.object(&self.event[nth], Identity { created, ..self.pod_identity(FIRST_POD + pod) })
    }

    fn object<'a>(&'a self, shape: &'a Shape, identity: Identity) -> Object<'a> {
        Object { shape, identity, cipher: self.cipher.as_ref() }
    }

    fn node_identity(&self, node: u64, second: u64) -> Identity {
        let created = self.epoch - 60 - mix(node) % NODE_AGE_SECONDS;
        Identity { node, created, changed: self.epoch + second, ..Identity::default() }
    }

    fn pod_identity(&self, pod: u64) -> Identity {
        let workload = mix(pod) % self.pods.div_ceil(PODS_PER_WORKLOAD);
        let changed = self.epoch + (pod as f64 / self.lifecycles) as u64;
        Identity {
            namespace: workload % self.pods.div_ceil(PODS_PER_NAMESPACE),
            workload,
            pod,
            node: mix(!pod) % self.nodes,
            created: changed - (self.pods as f64 / self.lifecycles) as u64,
            changed,
        }
    }
}

impl Object<'_> {
    pub fn key(&self) -> Bytes {
        let mut key = BytesMut::with_capacity(self.shape.key.size());
        self.shape.key.append(&self.identity, &mut key);
        key.freeze()
    }

    pub fn value_size(&self) -> usize {
        let plain = self.shape.value.size();
        if self.cipher.is_some() { ENCRYPTED.len() + 16 + (plain / 16 + 1) * 16 } else { plain }
    }

    pub fn append_value(&self, out: &mut BytesMut) {
        let Some(cipher) = self.cipher else { return self.shape.value.append(&self.identity, out) };
        // Each write has a new vector, so no two values have anything in common.
        let words = (self.value_size() - ENCRYPTED.len()) as u64 / 8;
        let first = cipher.replace(cipher.get().wrapping_add(words));
        out.put_slice(ENCRYPTED);
        (0..words).for_each(|word| out.put_u64_le(mix(first.wrapping_add(word))));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dolmen_proto::fields::{Fields, Value};

    use super::*;

    const EPOCH: u64 = 2_000_000_000;

    fn objects(encrypted: bool) -> Objects {
        Objects::new(&Rates::of(5_000), 0.1, EPOCH, encrypted)
    }

    fn value(object: Object) -> Vec<u8> {
        let mut value = BytesMut::new();
        object.append_value(&mut value);
        assert_eq!(value.len(), object.value_size());
        value.to_vec()
    }

    /// The field at a path of numbers in a stored object. Every message on the way must be well-formed.
    fn field<'a>(stored: &'a [u8], path: &[u64]) -> Value<'a> {
        let envelope = Value::Bytes(stored.strip_prefix(b"k8s\0").expect("Kubernetes' prefix"));
        [2].iter().chain(path).fold(envelope, |message, wanted| {
            let Value::Bytes(message) = message else { panic!("no message on {path:?}") };
            let fields: Vec<_> = Fields(message).collect::<Option<_>>().expect("a message");
            fields.into_iter().find(|(number, _)| number == wanted).expect("the field").1
        })
    }

    fn text<'a>(stored: &'a [u8], path: &[u64]) -> &'a str {
        let Value::Bytes(bytes) = field(stored, path) else { panic!("no text at {path:?}") };
        std::str::from_utf8(bytes).expect("text")
    }

    const NAME: &[u64] = &[1, 1];
    const NAMESPACE: &[u64] = &[1, 3];
    const UID: &[u64] = &[1, 5];
    const OWNER_UID: &[u64] = &[1, 13, 4];

    #[test]
    fn a_value_has_the_name_of_its_key() {
        let objects = objects(false);
        let namespaced =
            [("pods", objects.pod(7, Stage::Bound)), ("events", objects.event(7, 3)), ("leases", objects.lease(7, 0))];
        for (resource, object) in namespaced {
            let value = value(object);
            assert_eq!(
                object.key(),
                format!("/registry/{resource}/{}/{}", text(&value, NAMESPACE), text(&value, NAME))
            );
        }
        assert_eq!(objects.node(7, 0).key(), format!("/registry/minions/{}", text(&value(objects.node(7, 0)), NAME)));
    }

    #[test]
    fn keys_are_unique() {
        let objects = objects(false);
        let pods = (0..20_000).map(|pod| objects.pod(pod, Stage::Running));
        let events =
            (0..4_000).flat_map(|number| [objects.past_event(number), objects.event(number / 4, number as usize % 4)]);
        let all = pods.chain(events).chain((0..5_000).map(|node| objects.node(node, 0)));
        assert_eq!(all.map(|object| object.key()).collect::<BTreeSet<_>>().len(), 33_000);
    }

    #[test]
    fn ids_are_shared_as_in_a_cluster() {
        let objects = objects(false);
        let pod = |pod| value(objects.pod(pod, Stage::Running));
        let (first, created, event) = (pod(0), value(objects.pod(0, Stage::Created)), value(objects.event(0, 1)));
        assert_eq!([text(&created, UID), text(&event, &[2, 4])], [text(&first, UID); 2]);
        assert_ne!(text(&event, UID), text(&first, UID));
        assert_eq!(text(&value(objects.lease(3, 0)), OWNER_UID), text(&value(objects.node(3, 0)), UID));

        let is_sibling = |pod: &u64| objects.pod_identity(*pod).workload == objects.pod_identity(0).workload;
        let (sibling, stranger) = (pod((1..).find(is_sibling).expect("a pod")), pod(1));
        let (image_id, container_id): (&[u64], &[u64]) = (&[3, 8, 7], &[3, 8, 8]);
        for path in [OWNER_UID, image_id] {
            assert_eq!(text(&first, path), text(&sibling, path));
            assert_ne!(text(&first, path), text(&stranger, path));
        }
        for path in [UID, container_id] {
            assert_ne!(text(&first, path), text(&sibling, path));
        }
    }

    #[test]
    fn times_follow_the_run() {
        let objects = objects(false);
        let (early, late) = (value(objects.lease(3, 10)), value(objects.lease(3, 20)));
        let (created, renewed) = ([1, 8, 1], [2, 4, 1]);
        assert_eq!(field(&late, &renewed), Value::Varint(EPOCH + 20));
        assert_eq!(field(&early, &created), field(&late, &created));
        let differing = early.iter().zip(&late).filter(|(a, b)| a != b).count();
        assert!((3..12).contains(&differing), "{differing}");
        assert_eq!(field(&value(objects.pod(objects.pods + 500, Stage::Created)), &created), Value::Varint(EPOCH + 5));
    }

    #[test]
    fn encrypted_values_have_nothing_in_common() {
        let objects = objects(true);
        let [one, other] = [(); 2].map(|()| value(objects.node(0, 0)));
        assert!(one.starts_with(ENCRYPTED) && (one.len() - ENCRYPTED.len()).is_multiple_of(16));
        assert!(one.iter().zip(&other).filter(|(a, b)| a == b).count() < one.len() / 50);
    }
}
