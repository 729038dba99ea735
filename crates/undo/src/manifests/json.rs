//! Edits JSON of any shape. Assigning through an index would panic on a stored value of the wrong type.

use serde_json::Value;

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The items of the list at a JSON pointer.
pub fn items_mut<'a>(json: &'a mut Value, at: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    json.pointer_mut(at).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Removes a field of the object at a pointer, and returns it.
pub fn take(json: &mut Value, at: &str, field: &str) -> Option<Value> {
    json.pointer_mut(at)?.as_object_mut()?.remove(field)
}

pub fn remove(json: &mut Value, at: &str, fields: &[&str]) {
    for field in fields {
        take(json, at, field);
    }
}

/// Sets a field of the object at a pointer, if there is one.
pub fn set(json: &mut Value, at: &str, field: &str, value: impl Into<Value>) {
    if let Some(Value::Object(object)) = json.pointer_mut(at) {
        object.insert(field.to_owned(), value.into());
    }
}

/// Keeps some items of the list in a field, and removes the field if none is left.
pub fn retain(json: &mut Value, at: &str, field: &str, keep: impl Fn(&Value) -> bool) {
    if let Some(Value::Array(mut list)) = take(json, at, field) {
        list.retain(keep);
        if !list.is_empty() {
            set(json, at, field, list);
        }
    }
}
