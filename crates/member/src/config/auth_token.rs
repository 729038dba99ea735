//! `--auth-token`: `simple`, `jwt` with a method and its keys, or empty for no tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dolmen_api::{KeyError, SignedTokens};
use dolmen_flags::SettingsError;

use dolmen_cli::golang::parse_duration;

/// The lifetime of a signed token if the flag does not set one.
const DEFAULT_TTL: Duration = Duration::from_secs(5 * 60);
/// etcd's message for all errors in the flag itself, to which we add the details.
const INVALID: &str = "auth: invalid auth options";

/// Parses the flag and reads the keys for signing tokens; `None` for `simple`.
///
/// # Errors
/// An invalid flag; files or keys that cannot be used.
pub fn parse(text: &str) -> Result<Option<Arc<SignedTokens>>, SettingsError> {
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = BTreeMap::new();
    for part in parts {
        let (name, value) = part
            .split_once('=')
            .filter(|(_, value)| !value.contains('='))
            .ok_or_else(|| format!("{INVALID}: {part:?} is not in the form name=value"))?;
        if options.insert(name, value).is_some() {
            return Err(format!("{INVALID}: {name} is given twice").into());
        }
    }
    match kind {
        "simple" => Ok(None),
        "jwt" => signed(options).map(Some),
        "" => {
            tracing::warn!("--auth-token is empty: nobody can log in with a password");
            Ok(Some(Arc::new(SignedTokens::disabled())))
        }
        other => Err(format!("{INVALID}: unknown token type {other:?}; expected simple or jwt").into()),
    }
}

fn signed(mut options: BTreeMap<&str, &str>) -> Result<Arc<SignedTokens>, SettingsError> {
    let mut take = |name: &str| options.remove(name).filter(|value| !value.is_empty());
    let ttl = match take("ttl") {
        None => DEFAULT_TTL,
        Some(text) => {
            let nanos = parse_duration(text).map_err(|_| format!("{INVALID}: ttl {text:?} is not a valid duration"))?;
            Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
        }
    };
    let read = |path: Option<&str>| match path {
        None => Ok(Vec::new()),
        Some(path) => std::fs::read(path)
            .map_err(|error| SettingsError::of_io(format!("{INVALID}: open {path}: {error}"), &error)),
    };
    let (public, private) = (read(take("pub-key"))?, read(take("priv-key"))?);
    let method = take("sign-method").unwrap_or_default();
    if !options.is_empty() {
        let keys: Vec<&str> = options.into_keys().collect();
        tracing::warn!(security = true, ?keys, "unknown JWT options");
    }
    let tokens = SignedTokens::new(method, &public, &private, ttl).map_err(|error| match error {
        KeyError::Method => format!("{INVALID}: unknown sign-method {method:?}"),
        other => other.to_string(),
    })?;
    Ok(Arc::new(tokens))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_is_read_as_etcd_reads_it() {
        let dir = tempfile::tempdir().expect("a folder");
        let secret = dir.path().join("secret");
        std::fs::write(&secret, "a secret").expect("a file");
        let secret = secret.display();
        assert!(parse("simple").expect("fine").is_none());
        assert!(parse(&format!("jwt,sign-method=HS256,priv-key={secret},ttl=10m")).expect("fine").is_some());
        for (text, expected) in [
            ("opaque".to_owned(), "auth: invalid auth options"),
            ("jwt,sign-method".to_owned(), "auth: invalid auth options"),
            ("jwt,ttl=1s,ttl=2s".to_owned(), "auth: invalid auth options"),
            ("jwt,ttl=soon,sign-method=HS256".to_owned(), "auth: invalid auth options"),
            ("jwt,sign-method=none".to_owned(), "auth: invalid auth options"),
            ("jwt,sign-method=HS256,priv-key=/nowhere".to_owned(), "auth: invalid auth options"),
            ("jwt,sign-method=RS256".to_owned(), "auth: missing key data"),
            (format!("jwt,sign-method=RS256,priv-key={secret}"), "invalid key"),
        ] {
            let refused = parse(&text).expect_err(&text);
            assert!(refused.text.starts_with(expected), "{text}: {refused}");
        }
    }
}
