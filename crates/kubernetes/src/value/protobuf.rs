//! Converts Kubernetes' protobuf to JSON. A field that the schema lacks, or that does not fit it, is kept under its number.

use dolmen_proto::fields::{Fields, Value as Wire};
use jiff::Timestamp;
use serde_json::{Map, Number, Value};

use super::schema::{self, Field, Shape, Type};
use super::{MAX_DEPTH, base64, self_describing};

/// Precedes the envelope, `runtime.Unknown`.
pub const MAGIC: &[u8] = b"k8s\0";

/// Decodes the envelope that follows [`MAGIC`], and the object in it.
pub fn decode(envelope: &[u8]) -> Option<Value> {
    let (api_version, kind, bytes) = open(envelope)?;
    let mut object = message(bytes, fields_of(api_version, kind), 0)?;
    object.insert("apiVersion".to_owned(), api_version.into());
    object.insert("kind".to_owned(), kind.into());
    Some(object.into())
}

/// Whether the envelope and every message that the schema knows in it can be taken apart into fields.
pub fn is_well_formed(envelope: &[u8]) -> bool {
    open(envelope).is_some_and(|(api_version, kind, bytes)| is_message(bytes, fields_of(api_version, kind), 0))
}

fn is_message(bytes: &[u8], known: &[Field], depth: usize) -> bool {
    let fits = |field: &Field, wire: Wire<'_>| match (field.shape, field.of) {
        (Shape::Map, _) => as_bytes(wire).and_then(split).is_some(),
        (_, Type::Message(name) | Type::OneOf(name)) => {
            as_bytes(wire).is_some_and(|inner| is_message(inner, schema::fields(name).unwrap_or_default(), depth + 1))
        }
        _ => true,
    };
    let is_field = |(number, wire): (u64, Wire<'_>)| {
        number != 0 && known.iter().find(|field| field.number == number).is_none_or(|field| fits(field, wire))
    };
    depth > MAX_DEPTH || split(bytes).is_some_and(|fields| fields.into_iter().all(is_field))
}

fn fields_of(api_version: &str, kind: &str) -> &'static [Field] {
    schema::fields(&format!("{api_version}.{kind}")).unwrap_or(schema::ANY_KIND)
}

/// The version, the kind and the encoded object.
fn open(envelope: &[u8]) -> Option<(&str, &str, &[u8])> {
    let envelope = split(envelope)?;
    let type_meta = split(as_bytes(last(&envelope, 1)?)?)?;
    let text = |number| str::from_utf8(last(&type_meta, number).and_then(as_bytes).unwrap_or_default()).ok();
    Some((text(1)?, text(2)?, as_bytes(last(&envelope, 2)?)?))
}

/// The fields of a message. `None` if it is malformed, or has a group, which [`Fields`] would drop.
fn split(bytes: &[u8]) -> Option<Vec<(u64, Wire<'_>)>> {
    const START_GROUP: u8 = 3;
    let (mut fields, mut all) = (Fields(bytes), Vec::new());
    while let Some(tag) = fields.0.first() {
        if tag & 7 == START_GROUP {
            return None;
        }
        all.push(fields.next()??);
    }
    Some(all)
}

fn last<'a>(fields: &[(u64, Wire<'a>)], number: u64) -> Option<Wire<'a>> {
    fields.iter().rfind(|field| field.0 == number).map(|field| field.1)
}

fn as_bytes(wire: Wire<'_>) -> Option<&[u8]> {
    if let Wire::Bytes(bytes) = wire { Some(bytes) } else { None }
}

fn as_int(wire: Wire<'_>) -> Option<i64> {
    if let Wire::Varint(number) = wire { Some(number.cast_signed()) } else { None }
}

/// Fields 1 to `N` of a message. `None` if it has others.
fn exactly<const N: usize>(wire: Wire<'_>) -> Option<[Option<Wire<'_>>; N]> {
    let fields = split(as_bytes(wire)?)?;
    let are_known = fields.iter().all(|(number, _)| *number <= N as u64);
    are_known.then(|| std::array::from_fn(|at| last(&fields, at as u64 + 1)))
}

fn message(bytes: &[u8], known: &[Field], depth: usize) -> Option<Map<String, Value>> {
    if depth > MAX_DEPTH {
        return None;
    }
    let mut object = Map::new();
    for (number, wire) in split(bytes)? {
        let field = known.iter().find(|field| field.number == number);
        if field.and_then(|field| add(&mut object, field, wire, depth)).is_none() {
            add_unnamed(&mut object, format!("#{number}"), guess(wire, depth));
        }
    }
    Some(object)
}

/// Adds one occurrence of a field. `None` if it does not have the field's type.
fn add(object: &mut Map<String, Value>, field: &Field, wire: Wire<'_>, depth: usize) -> Option<()> {
    match field.shape {
        Shape::List => {
            let item = typed(field.of, wire, depth)?;
            object.entry(field.name).or_insert(Value::Array(Vec::new())).as_array_mut()?.push(item);
        }
        Shape::Map => {
            let [key, value] = exactly(wire)?;
            let key = str::from_utf8(as_bytes(key?)?).ok()?.to_owned();
            let value = typed(field.of, value.unwrap_or(Wire::Bytes(b"")), depth)?;
            object.entry(field.name).or_insert(Map::new().into()).as_object_mut()?.insert(key, value);
        }
        Shape::Single => match typed(field.of, wire, depth)? {
            Value::Null => {}
            value if field.omit_zero && is_zero(&value) => {}
            Value::Object(inlined) if field.name.is_empty() => {
                // Prefix the inlined message's unnamed fields, because their numbers may clash with those of the outer
                // message.
                let outer =
                    |name: String| if name.starts_with('#') { format!("#{}{name}", field.number) } else { name };
                object.extend(inlined.into_iter().map(|(name, value)| (outer(name), value)));
            }
            value => {
                object.insert(field.name.to_owned(), value);
            }
        },
    }
    Some(())
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(set) => !set,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
    }
}

fn typed(of: Type, wire: Wire<'_>, depth: usize) -> Option<Value> {
    Some(match (of, wire) {
        (Type::Bool, Wire::Varint(number)) => (number != 0).into(),
        (Type::Int, _) => as_int(wire)?.into(),
        (Type::Double, Wire::Fixed(bytes)) => double(f64::from_le_bytes(bytes.try_into().ok()?))?,
        (Type::String, Wire::Bytes(bytes)) => str::from_utf8(bytes).ok()?.into(),
        (Type::Bytes, Wire::Bytes(bytes)) => base64(bytes),
        (Type::Time | Type::MicroTime | Type::Raw, Wire::Bytes([])) => Value::Null,
        (Type::Time, _) => format!("{:.0}", time(wire)?).into(),
        (Type::MicroTime, _) => format!("{:.6}", time(wire)?).into(),
        (Type::Quantity, _) => typed(Type::String, exactly::<1>(wire)?[0]?, depth)?,
        (Type::IntOrString, _) => match exactly(wire)? {
            [Some(Wire::Varint(0)), number, _] => typed(Type::Int, number?, depth)?,
            [Some(Wire::Varint(1)), _, text] => typed(Type::String, text?, depth)?,
            _ => return None,
        },
        (Type::Raw, _) => self_describing(as_bytes(exactly::<1>(wire)?[0]?)?)?,
        (Type::Message(name), Wire::Bytes(bytes)) => message(bytes, schema::fields(name)?, depth + 1)?.into(),
        (Type::OneOf(name), Wire::Bytes(bytes)) => one_of(bytes, schema::fields(name)?, depth + 1)?,
        _ => return None,
    })
}

/// Go's JSON writes whole numbers without a fraction.
fn double(number: f64) -> Option<Value> {
    let whole = number as i64;
    if whole as f64 == number { Some(whole.into()) } else { Number::from_f64(number).map(Value::Number) }
}

fn time(wire: Wire<'_>) -> Option<Timestamp> {
    let [seconds, nanoseconds] = exactly(wire)?.map(|field| field.map_or(Some(0), as_int));
    Timestamp::new(seconds?, nanoseconds?.try_into().ok()?).ok()
}

fn one_of(bytes: &[u8], known: &[Field], depth: usize) -> Option<Value> {
    let mut object = message(bytes, known, depth)?;
    if object.keys().any(|name| name.starts_with('#')) {
        return Some(object.into());
    }
    Some(known.iter().rev().find_map(|field| object.remove(field.name)).unwrap_or_default())
}

/// Adds a field of unknown type. It becomes a list when it occurs again.
fn add_unnamed(object: &mut Map<String, Value>, name: String, value: Value) {
    match object.entry(name).or_insert(Value::Null) {
        slot @ Value::Null => *slot = value,
        Value::Array(items) => items.push(value),
        slot => *slot = Value::Array(vec![slot.take(), value]),
    }
}

/// Guesses the value of a field of unknown type. Control characters distinguish a message from text: a message's tags
/// and short lengths are control characters, and text rarely begins with one.
fn guess(wire: Wire<'_>, depth: usize) -> Value {
    let is_text = |text: &&str| {
        !text.starts_with(char::is_control) && !text.contains(|c: char| c.is_control() && !"\n\r\t".contains(c))
    };
    match wire {
        Wire::Varint(number) => number.cast_signed().into(),
        Wire::Fixed(bytes) => base64(bytes),
        Wire::Bytes(bytes) => match str::from_utf8(bytes).ok().filter(is_text) {
            Some(text) => text.into(),
            None => message(bytes, &[], depth + 1).map_or_else(|| base64(bytes), Value::Object),
        },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn field(number: u64, bytes: impl AsRef<[u8]>) -> Vec<u8> {
        let mut out = Vec::new();
        Wire::Bytes(bytes.as_ref()).put(number, &mut out);
        out
    }

    fn object(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Option<Value> {
        decode(&[field(1, [field(1, api_version), field(2, kind)].concat()), field(2, fields.concat())].concat())
    }

    #[test]
    fn an_unknown_kind_keeps_its_metadata_and_all_its_fields() {
        let spec = [field(1, "a"), field(1, "b"), field(1, "c"), vec![0x10, 7], field(3, b"\xff")].concat();
        let expected = json!({
            "apiVersion": "example.org/v1", "kind": "Route", "metadata": {"name": "web"},
            "#2": {"#1": ["a", "b", "c"], "#2": 7, "#3": "/w=="},
        });
        assert_eq!(object("example.org/v1", "Route", &[field(1, field(1, "web")), field(2, spec)]), Some(expected));
    }

    #[test]
    fn fields_that_the_schema_does_not_explain_are_kept_by_number() {
        // A volume and its inlined source each have a field 99, and `nodeName` is not text.
        let volume = [field(1, "data"), field(2, field(99, "inner")), field(99, "outer")].concat();
        let pod = object("v1", "Pod", &[field(2, [field(1, volume), vec![0x50, 1]].concat())]).unwrap();
        assert_eq!(pod["spec"], json!({"volumes": [{"name": "data", "#2#99": "inner", "#99": "outer"}], "#10": 1}));
    }

    #[test]
    fn nesting_beyond_the_limit_stays_bytes() {
        let nested = (0..2_000).fold(Vec::new(), |inner, _| field(2, inner));
        let object = object("v1", "Deep", &[nested]).unwrap();
        let levels: Vec<&Value> = std::iter::successors(Some(&object), |level| level.get("#2")).collect();
        assert_eq!(levels.len(), MAX_DEPTH + 2);
        assert!(levels[MAX_DEPTH + 1].is_string());
    }

    #[test]
    fn only_a_message_that_the_schema_knows_must_be_well_formed() {
        let pod = |spec: Vec<u8>| [field(1, [field(1, "v1"), field(2, "Pod")].concat()), field(2, field(2, spec))];
        assert!(is_well_formed(&pod(field(1, field(1, "volume"))).concat()));
        assert!(is_well_formed(&pod(field(99, [0xff; 40])).concat()));
        assert!(!is_well_formed(&pod(field(1, [0xff; 40])).concat()));
        assert!(!is_well_formed(&pod(field(1, [0; 40])).concat()));
    }

    #[test]
    fn a_malformed_object_is_refused() {
        assert_eq!(object("v1", "Pod", &[vec![0x0a, 5, 1]]), None);
        assert_eq!(object("v1", "Pod", &[vec![0x0b, 0x0c]]), None);
        assert_eq!(decode(b""), None);
    }
}
