//! The mistakes, the colleague's deliberate changes, and their objects. `TEAM` stands for the name of a mistake.

use std::path::Path;

use serde_json::{Value, json};

use crate::control_plane::ControlPlane;
use crate::run::{self, Result};

pub const COLLEAGUE: &str = "colleague";

/// What the colleague may do outside the mistake's namespace, and in it.
pub const ELSEWHERE: &[&str] = &[
    "kubectl -n shared delete rolebinding leaver-TEAM",
    "kubectl delete clusterrolebinding leaver-TEAM",
    "kubectl -n shared delete configmap own-TEAM",
];
pub const IN_NAMESPACE: &[&str] = &[
    "kubectl -n TEAM delete rolebinding leaver",
    "kubectl -n TEAM delete configmap own",
    r#"kubectl -n TEAM patch configmap own -p {"data":{"value":"intended"}}"#,
];

/// The data of a ConfigMap that the colleague has edited.
pub fn edited_data() -> Value {
    json!({"value": "intended"})
}

pub struct Kind {
    pub name: &'static str,
    pub command: &'static str,
    /// The arguments of `undo`. A key stands for the whole deletion that took it.
    pub undo: &'static str,
    /// More than time holds it together, so no other change may be reverted even in its namespace.
    pub has_evidence: bool,
    pub deletes_namespace: bool,
    objects: fn() -> Vec<Value>,
}

const DEPLOYMENT: Kind = Kind {
    name: "Deployment",
    command: "kubectl -n TEAM delete deployment web",
    undo: "/registry/deployments/TEAM/web",
    has_evidence: false,
    deletes_namespace: false,
    objects: application,
};
const EVIDENT: Kind = Kind { has_evidence: true, ..DEPLOYMENT };

pub const KINDS: &[Kind] = &[
    DEPLOYMENT,
    Kind {
        name: "namespace",
        command: "kubectl delete namespace TEAM",
        undo: "--namespace TEAM",
        deletes_namespace: true,
        ..EVIDENT
    },
    Kind {
        name: "Helm release",
        command: "helm -n TEAM uninstall web",
        undo: "--helm-release web --namespace TEAM",
        objects: spread,
        ..EVIDENT
    },
    Kind {
        name: "CRD",
        command: "kubectl delete crd widgets.TEAM.example.org",
        undo: "--crd widgets.TEAM.example.org",
        objects: || vec![object("Widget", "TEAM", "a", json!({})), object("Widget", "shared", "b", json!({}))],
        ..EVIDENT
    },
    Kind { name: "Argo CD prune", command: "kubectl delete -f TEAM/templates", objects: tracked, ..EVIDENT },
    Kind { name: "manifest", command: "kubectl delete -f TEAM/templates", objects: spread, ..DEPLOYMENT },
    Kind { name: "--all", command: "kubectl -n TEAM delete secrets,services,deployments --all", ..DEPLOYMENT },
    Kind {
        name: "RoleBinding",
        command: "kubectl -n TEAM delete rolebinding web",
        undo: "/registry/rolebindings/TEAM/web",
        objects: || vec![binding("RoleBinding", "TEAM", "web")],
        ..DEPLOYMENT
    },
    Kind {
        name: "stuck in Terminating",
        command: "kubectl -n TEAM delete secret web --wait=false",
        undo: "/registry/secrets/TEAM/web",
        objects: || vec![object("Secret", "TEAM", "web", json!({"metadata": {"finalizers": ["example.org/stuck"]}}))],
        ..DEPLOYMENT
    },
    Kind {
        name: "apply",
        command: "kubectl apply --field-manager TEAM -f TEAM/wrong.yaml",
        undo: "--namespace TEAM --since rev:SINCE --author TEAM",
        objects: || ["a", "b", "c"].map(|name| settings("TEAM", name, "right")).into(),
        ..EVIDENT
    },
];

fn object(kind: &str, namespace: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = json!(match kind {
        "Deployment" => "apps/v1",
        "Widget" => "TEAM.example.org/v1",
        "CustomResourceDefinition" => "apiextensions.k8s.io/v1",
        _ if kind.contains("Role") => "rbac.authorization.k8s.io/v1",
        _ => "v1",
    });
    (fields["kind"], fields["metadata"]["namespace"], fields["metadata"]["name"]) =
        (json!(kind), json!(namespace), json!(name));
    fields
}

fn settings(namespace: &str, name: &str, value: &str) -> Value {
    object("ConfigMap", namespace, name, json!({"data": {"value": value}}))
}

fn binding(kind: &str, namespace: &str, name: &str) -> Value {
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "admin"});
    object(kind, namespace, name, json!({"roleRef": role, "subjects": [{"kind": "User", "name": name}]}))
}

fn application() -> Vec<Value> {
    let labels = json!({"app": "web"});
    let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}});
    vec![
        object("Deployment", "TEAM", "web", json!({"spec": {"selector": {"matchLabels": labels}, "template": pod}})),
        object("Service", "TEAM", "web", json!({"spec": {"selector": labels, "ports": [{"port": 80}]}})),
        object("Secret", "TEAM", "web", json!({"stringData": {"password": "TEAM"}})),
        settings("TEAM", "web", "right"),
        binding("RoleBinding", "TEAM", "web"),
    ]
}

/// An application with objects in the folders where the colleague deletes.
fn spread() -> Vec<Value> {
    [application(), vec![settings("shared", "web-TEAM", "right"), binding("ClusterRoleBinding", "", "web-TEAM")]]
        .concat()
}

/// The same with Argo CD's marks.
fn tracked() -> Vec<Value> {
    let mark = |mut object: Value| {
        let [version, kind, namespace, name] = ["/apiVersion", "/kind", "/metadata/namespace", "/metadata/name"]
            .map(|path| object.pointer(path).and_then(Value::as_str).unwrap_or_default());
        let (group, _) = version.split_once('/').unwrap_or_default();
        let id = format!("TEAM:{group}/{kind}:{}/{name}", if namespace.is_empty() { "TEAM" } else { namespace });
        object["metadata"]["annotations"] = json!({"argocd.argoproj.io/tracking-id": id});
        object
    };
    spread().into_iter().map(mark).collect()
}

/// The namespace, the colleague's objects, and the CRD if `objects` need it.
fn surroundings(objects: &[Value]) -> Vec<Value> {
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"plural": "widgets", "kind": "Widget"});
    let spec = json!({"group": "TEAM.example.org", "scope": "Namespaced", "names": names, "versions": [version]});
    let crd = object("CustomResourceDefinition", "", "widgets.TEAM.example.org", json!({"spec": spec}));
    let always = [
        object("Namespace", "", "TEAM", json!({})),
        binding("RoleBinding", "shared", "leaver-TEAM"),
        binding("ClusterRoleBinding", "", "leaver-TEAM"),
        settings("shared", "own-TEAM", "old"),
        binding("RoleBinding", "TEAM", "leaver"),
        settings("TEAM", "own", "old"),
    ];
    always.into_iter().chain((objects[0]["kind"] == "Widget").then_some(crd)).collect()
}

/// Creates the objects of all mistakes, and the files that their commands read.
pub fn install(plane: &ControlPlane, dir: &Path, mistakes: &[(&str, &Kind)]) -> Result {
    let (mut first, mut second, mut releases) = (String::new(), String::new(), Vec::new());
    for (team, kind) in mistakes {
        let manifest = |objects: &[Value]| {
            objects.iter().map(|it| format!("---\n{it}\n").replace("TEAM", team)).collect::<String>()
        };
        let (own, objects) = (dir.join(team), (kind.objects)());
        run::make_dir(&own.join("templates"))?;
        run::write(&own.join("Chart.yaml"), "apiVersion: v2\nname: web\nversion: 1.0.0\n")?;
        run::write(&own.join("templates/all.yaml"), &manifest(&objects))?;
        run::write(&own.join("wrong.yaml"), &manifest(&["a", "b", "new"].map(|name| settings("TEAM", name, "wrong"))))?;
        first += &manifest(&surroundings(&objects));
        if kind.command.starts_with("helm") {
            releases.push(format!("helm -n {team} install web ./{team}"));
        } else {
            second += &manifest(&objects);
        }
    }
    plane.kubectl("create namespace shared")?;
    for manifest in [first, second] {
        run::write(&dir.join("all.yaml"), &manifest)?;
        plane.kubectl("create --save-config --validate=false -f all.yaml")?;
        plane.kubectl("wait --for=condition=Established --timeout=180s crd --all")?;
    }
    releases.iter().try_for_each(|command| plane.run(command).map(drop))
}
