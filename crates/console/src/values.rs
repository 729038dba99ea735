//! Decodes values for the pages, and masks secrets.

use dolmen_admin::readable::is_secret;
use dolmen_admin::readable::numbers::Numbers;
use dolmen_kubernetes::Decoded;
use serde_json::{Value, json};

use super::wire::raw;

const MASK: &str = "••••••••";
/// A value as raw bytes, JSON and YAML, for the page to choose from. The bytes of a masked secret are omitted.
pub fn forms(key: &[u8], value: &[u8], reveal: bool) -> Value {
    let is_masked = !reveal && is_secret(key, value);
    let (format, mut object) = match dolmen_kubernetes::decode(value) {
        Decoded::Encrypted(with) => (format!("encrypted with {with}"), None),
        Decoded::Object(object) => match (object["apiVersion"].as_str(), object["kind"].as_str()) {
            (Some(version), Some(kind)) => (format!("{version} {kind}"), Some(object)),
            _ => ("JSON".to_owned(), Some(object)),
        },
        Decoded::Unknown => match serde_json::from_slice(value) {
            Ok(list @ Value::Array(_)) => ("JSON".to_owned(), Some(list)),
            _ => (String::new(), None),
        },
    };
    let numbers = object.as_mut().map(|object| Numbers::extract(value, object)).unwrap_or_default();
    let object = if is_masked { object.and_then(masked) } else { object };
    let as_yaml = |object: &Value| {
        let mut object = object.clone();
        object.pointer_mut("/metadata").and_then(Value::as_object_mut).map(|fields| fields.remove("managedFields"));
        numbers.yaml(&object)
    };
    json!({
        "size": value.len(),
        "format": format,
        "masked": is_masked,
        "bytes": (!is_masked).then(|| raw(value)),
        "json": object.as_ref().map(|object| numbers.json(object)),
        "yaml": object.as_ref().map(as_yaml),
    })
}

/// What can be shown of a Secret: its name, type and labels, and the names of its entries. Annotations may repeat the
/// entries.
fn masked(object: Value) -> Option<Value> {
    let names = object["data"].as_object().into_iter().flatten();
    let data: serde_json::Map<_, _> = names.map(|(name, _)| (name.clone(), MASK.into())).collect();
    let kept = ["name", "namespace", "uid", "creationTimestamp", "labels"].into_iter();
    let metadata: serde_json::Map<_, _> =
        kept.filter_map(|name| Some((name.to_owned(), object["metadata"].get(name)?.clone()))).collect();
    (object["apiVersion"] == "v1" && object["kind"] == "Secret").then(
        || json!({"apiVersion": "v1", "kind": "Secret", "type": object["type"], "metadata": metadata, "data": data}),
    )
}

#[cfg(test)]
mod tests {
    use dolmen_admin::readable::diff;

    use super::*;

    #[test]
    fn nothing_of_a_masked_value_is_sent() {
        let secret = br#"{"apiVersion":"v1","kind":"Secret","data":{"pin":"aHVudGVy"},"stringData":{"a":"hunter"},
            "metadata":{"name":"db","annotations":{"last-applied":"hunter"}}}"#;
        for (key, value) in [
            ("/registry/secrets/shop/db", &secret[..]),
            ("/app/DB_PASSWORD", b"hunter"),
            ("/app/api-key", br#"{"a":"hunter"}"#),
            ("/tls/key", b"-----BEGIN EC PRIVATE KEY-----\nhunter"),
        ] {
            let sent = forms(key.as_bytes(), value, false).to_string();
            assert!(!sent.contains("hunter") && !sent.contains("aHVudGVy"), "{sent}");
            assert!(forms(key.as_bytes(), value, true).to_string().contains("hunter"));
        }
        assert!(forms(b"/registry/secrets/shop/db", secret, false)["yaml"].as_str().unwrap().contains("pin: "));
    }

    #[test]
    fn an_edit_shows_a_change_of_layout() {
        assert!(diff(br#"{"a":1}"#, br#"{"a": 1}"#, false).is_empty());
        assert_eq!(diff(br#"{"a":1}"#, br#"{"a": 1}"#, true), [r#"-{"a":1}"#, r#"+{"a": 1}"#]);
    }

    #[test]
    fn numbers_are_shown_and_compared_as_stored() {
        let shown = forms(b"k", br#"{"a":1.10}"#, false);
        assert!(shown["json"] == "{\n  \"a\": 1.10\n}" && shown["yaml"] == "a: 1.10\n", "{shown}");
        let lines = diff(br#"{"a":100000000000000000001}"#, br#"{"a":100000000000000000002}"#, false);
        assert_eq!(lines[2], r#"+  "a": 100000000000000000002"#);
    }
}
