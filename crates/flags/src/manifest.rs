//! Finds etcd's arguments and variables in a Kubernetes manifest.

use crate::yaml::{self, Value};

/// The programs that run a member.
pub const MEMBER: &[&str] = &["etcd", "dolmen"];

/// How a pod starts etcd.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Invocation {
    /// Without the program's name.
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The variables and arguments whose values only the kubelet knows. They are left out above.
    pub unresolved: Vec<String>,
    /// The paths in the container that come from the host, each with its path there.
    pub mounts: Vec<(String, String)>,
    /// The name of the pod.
    pub name: String,
    pub image: String,
    pub user: Option<String>,
    pub memory_limit: Option<String>,
    /// The probes whose failure ends the container. Only probes that specify a host are included.
    pub probes: Vec<Probe>,
}

/// An HTTP probe of the kubelet.
#[derive(Debug, PartialEq, Eq)]
pub struct Probe {
    pub kind: &'static str,
    pub url: String,
    pub path: String,
}

/// Reads the manifest of a pod or a workload; `None` if the file is not a Kubernetes object.
///
/// # Errors
/// The file cannot be read, or no container starts etcd directly.
pub fn read(path: &str) -> Result<Option<Invocation>, String> {
    read_of(path, MEMBER)
}

/// As [`read`], for the container that starts one of `programs`.
pub fn read_of(path: &str, programs: &[&str]) -> Result<Option<Invocation>, String> {
    parse(&super::file::text(path)?, programs).map_err(|why| format!("{path}: {why}"))
}

fn parse(text: &str, programs: &[&str]) -> Result<Option<Invocation>, String> {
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
        programs.contains(&program?).then(|| (words.split_off(1), container))
    });
    let (Some((arguments, container)), None) = (found.next(), found.next()) else {
        return Err(format!("expected exactly one container whose command is {}", programs[0]));
    };
    let mounts = items(container, "volumeMounts").iter().filter_map(|mount| {
        let volume = items(pod?, "volumes").iter().find(|volume| field(volume, "name") == field(mount, "name"))?;
        let below = text_of(mount, "subPath").map(|path| format!("/{path}")).unwrap_or_default();
        Some((text_of(mount, "mountPath")?, text_of(field(volume, "hostPath")?, "path")? + &below))
    });
    let user = |owner| text_of(field(owner, "securityContext")?, "runAsUser");
    let mut invocation = Invocation {
        mounts: mounts.collect(),
        name: field(&root, "metadata").and_then(|metadata| text_of(metadata, "name")).unwrap_or_default(),
        image: text_of(container, "image").unwrap_or_default(),
        user: user(container).or_else(|| user(pod?)),
        memory_limit: field(container, "resources").and_then(|it| text_of(field(it, "limits")?, "memory")),
        probes: ["livenessProbe", "startupProbe"].into_iter().filter_map(|kind| probe(container, kind)).collect(),
        ..Invocation::default()
    };
    if !items(container, "envFrom").is_empty() {
        invocation.unresolved.push("envFrom".to_owned());
    }
    for variable in items(container, "env") {
        let name = text_of(variable, "name").unwrap_or_default();
        match text_of(variable, "value").and_then(|value| invocation.expand(value)) {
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
            // The unresolved argument is the value of the preceding flag, so that flag is unresolved too.
            None => invocation.unresolved.extend(invocation.arguments.pop()),
        }
    }
    Ok(Some(invocation))
}

fn probe(container: &Value, kind: &'static str) -> Option<Probe> {
    let request = field(field(container, kind)?, "httpGet")?;
    let (host, port) = (text_of(request, "host")?, text_of(request, "port")?);
    let named = items(container, "ports").iter().find(|named| text_of(named, "name").as_ref() == Some(&port));
    let port = named.and_then(|named| text_of(named, "containerPort")).unwrap_or(port);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let scheme = text_of(request, "scheme").map_or("http".to_owned(), |scheme| scheme.to_lowercase());
    Some(Probe { kind, url: format!("{scheme}://{host}:{port}"), path: text_of(request, "path")? })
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

/// The scalar under a key of a mapping.
pub fn text_of(value: &Value, name: &str) -> Option<String> {
    field(value, name).and_then(scalar)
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
        let parse = |text| parse(text, MEMBER);
        let found = parse(manifest).unwrap().unwrap();
        assert_eq!(found.arguments, ["--name=a"]);
        assert_eq!(found.unresolved, ["ETCD_X", "--data-dir", "--wal-dir"]);
        assert_eq!(parse("name: a\n"), Ok(None));
        assert!(parse("ETCD_NAME=a\n").is_err());
        assert!(parse("apiVersion: v1\nspec: {containers: [{command: [sh, -c, etcd]}]}").is_err());
    }
}
