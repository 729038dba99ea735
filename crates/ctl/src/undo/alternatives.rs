//! Suggests what to do when there is nothing to undo in a scope.

use dolmen_admin::undo::UndoError;
use dolmen_admin::undo::request::{Restore, Target, UndoRequest};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Failure, distance, escape, words};

/// Maximum number of names to suggest.
const NAMED: usize = 5;

/// As [`super::failure`], with hints that depend on the request.
pub fn failure(request: &UndoRequest, error: UndoError) -> Failure {
    let (UndoError::NoDeletion(found) | UndoError::NoSuchName(found), UndoRequest::Restore(restore)) =
        (&error, request)
    else {
        return super::failure(error);
    };
    let (Restore { target, etcd_prefix, .. }, mut failure) = (restore, Failure::error(&error));
    if let Some(key) = &found.edited {
        let key = words::from_bytes(key.to_vec());
        let history = Suggestion::here("etcdctl history").arg(&key);
        let undo = Suggestion::here("etcdctl undo --exact --at rev:N").arg(&key).flag("etcd-prefix", etcd_prefix);
        failure = failure.hint(format!(
            "to revert an edit, find the revision before it with `history`, and give it as --at; \
             for the key that was edited last: `{history}`, then `{undo}`"
        ));
    }
    failure = match target {
        Target::Namespace(name) | Target::Crd(name) if !found.names.is_empty() => {
            let kind = if matches!(target, Target::Crd(_)) { "CRDs" } else { "namespaces" };
            let names = nearest(&escape::name(name), found.names.iter().map(escape::name).collect());
            failure.hint(format!("check the name; these {kind} have deletions: {names}"))
        }
        _ if found.edited.is_some() => failure,
        Target::Namespace(_) | Target::Crd(_) => {
            failure.hint("check the name, and for an API server with its own prefix add --etcd-prefix")
        }
        Target::Key(_) => failure.hint("check the key, or add --prefix for all keys that begin with it"),
        Target::Prefix(_) | Target::All => {
            let points = Suggestion::here("etcdctl restore points --within 1d");
            failure.hint(format!("check the prefix; `{points}` lists all deletions"))
        }
    };
    failure.hint(format!(
        "`{}` shows how far back the history goes; for an older deletion, give a backup with --from",
        Suggestion::here("etcdctl history status")
    ))
}

/// The first few names, most similar to `given` first.
fn nearest(given: &str, mut names: Vec<String>) -> String {
    names.sort_by_cached_key(|name| distance(given, name));
    let more = names.split_off(names.len().min(NAMED)).len();
    names.extend((more > 0).then(|| format!("and {more} more")));
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_name_comes_first() {
        let names = ["a", "b", "c", "d", "e", "f", "shop"].map(String::from).into();
        assert_eq!(nearest("shopp", names), "shop, a, b, c, d, and 2 more");
    }
}
