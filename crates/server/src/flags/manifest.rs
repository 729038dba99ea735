//! Finds etcd's arguments and variables in a Kubernetes manifest.

use crate::flags::yaml::{self, Value};

/// How a pod starts etcd.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Invocation {
    /// Without the program's name.
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The variables and arguments whose values only the kubelet knows. They are left out above.
    pub unresolved: Vec<String>,
}

/// Reads the manifest of a pod or a workload; `None` if the file is not a Kubernetes object.
///
/// # Errors
/// The file cannot be read, or no container starts etcd directly.
pub fn read(path: &str) -> Result<Option<Invocation>, String> {
    parse(&super::file::text(path)?).map_err(|why| format!("{path}: {why}"))
}

fn parse(text: &str) -> Result<Option<Invocation>, String> {
    let root = yaml::parse(text).map_err(|error| format!("line {}: {}", error.line, error.problem))?.root;
    if !matches!(root, Value::Map(_)) {
        return Err("neither a pod manifest nor a configuration file".to_owned());
    }
    if field(&root, "apiVersion").is_none() {
        return Ok(None);
    }
    let spec = field(&root, "spec");
    let pod = spec.and_then(|spec| field(field(spec, "template")?, "spec")).or(spec);
    let words = |container, name| items(container, name).iter().filter_map(scalar).collect::<Vec<_>>();
    let mut found = pod.iter().flat_map(|pod| items(pod, "containers")).filter_map(|container| {
        let mut words = [words(container, "command"), words(container, "args")].concat();
        let program = words.first().and_then(|first| first.rsplit('/').next());
        matches!(program, Some("etcd" | "dolmen")).then(|| (words.split_off(1), container))
    });
    let (Some((arguments, container)), None) = (found.next(), found.next()) else {
        return Err("expected exactly one container whose command is etcd".to_owned());
    };
    let mut invocation = Invocation::default();
    if !items(container, "envFrom").is_empty() {
        invocation.unresolved.push("envFrom".to_owned());
    }
    for variable in items(container, "env") {
        let name = field(variable, "name").and_then(scalar).unwrap_or_default();
        match field(variable, "value").and_then(scalar).and_then(|value| invocation.expand(value)) {
            Some(value) => invocation.environment.push((name, value)),
            None => invocation.unresolved.extend(name.starts_with("ETCD_").then_some(name)),
        }
    }
    for argument in arguments {
        match invocation.expand(argument.clone()) {
            Some(argument) => invocation.arguments.push(argument),
            None if argument.starts_with('-') => {
                invocation.unresolved.extend(argument.split('=').next().map(str::to_owned));
            }
            // It is the value of the flag before it.
            None => invocation.unresolved.extend(invocation.arguments.pop()),
        }
    }
    Ok(Some(invocation))
}

impl Invocation {
    /// Replaces each `$(NAME)`; `None` if one is not known.
    fn expand(&self, text: String) -> Option<String> {
        let replace = |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);
        Some(self.environment.iter().fold(text, replace)).filter(|text| !text.contains("$("))
    }
}

fn field<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    let Value::Map(map) = value else { return None };
    map.get(name).map(|entry| &entry.value)
}

fn items<'v>(value: &'v Value, name: &str) -> &'v [Value] {
    if let Some(Value::List(items)) = field(value, name) { items } else { &[] }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) | Value::Bool(text, _) | Value::Number(text, _) => Some(text.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_expanded_or_set_aside() {
        let manifest = "apiVersion: apps/v1\nspec:\n template:\n  spec:\n   containers:\n   - command: [sleep]\n   \
            - command: [/bin/etcd, '--name=$(N)']\n     args: [--data-dir, '$(POD)', '--wal-dir=$(POD)']\n     \
            env: [{name: 'N', value: a}, {name: POD, valueFrom: {}}, {name: ETCD_X, valueFrom: {}}]\n";
        let found = parse(manifest).unwrap().unwrap();
        assert_eq!(found.arguments, ["--name=a"]);
        assert_eq!(found.unresolved, ["ETCD_X", "--data-dir", "--wal-dir"]);
        assert_eq!(parse("name: a\n"), Ok(None));
        assert!(parse("ETCD_NAME=a\n").is_err());
        assert!(parse("apiVersion: v1\nspec: {containers: [{command: [sh, -c, etcd]}]}").is_err());
    }
}
