//! Hides the credentials in a command line, in a URL, or in place of a file's name, because errors, logs and debug pages
//! quote what was given.

/// What is shown in place of a secret.
pub const HIDDEN: &str = "(not shown)";
const SECRET_KEY: &str = "(a secret key)";

/// The value of a flag or of its variable, as it may be shown. A user's name stays visible.
pub fn flag_value(name: &str, value: &str) -> String {
    let name = name.to_ascii_lowercase().replace('_', "-");
    if !value.is_empty() && (name.ends_with("password") || name.ends_with("jwt-token")) {
        return HIDDEN.to_owned();
    }
    match value.split_once(':') {
        Some((user, _)) if name.ends_with("user") || name.ends_with("username") => format!("{user}:{HIDDEN}"),
        _ => without_keys(value),
    }
}

/// The words of a command line, as they may be shown.
pub fn command_line(words: &[String]) -> Vec<String> {
    let mut shown = Vec::new();
    let mut previous_flag = "";
    for word in words {
        let is_flag = word.starts_with('-');
        let masked = match word.split_once('=').filter(|_| is_flag) {
            Some((flag, value)) => format!("{flag}={}", flag_value(flag, value)),
            None => word.clone(),
        };
        // A word that looks like a flag can still be the value of the one before it.
        shown.push(flag_value(previous_flag, &masked));
        previous_flag = if is_flag && !word.contains('=') { word } else { "" };
    }
    shown
}

/// The [`command_line`] of this process, with the name of its program.
pub fn own_command_line() -> Vec<String> {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    command_line(&words)
}

/// Removes `user:password@` from the URLs in a text. Clients ignore that part of an endpoint, so it remains usable.
pub fn strip_user_info(text: &str) -> String {
    let mut parts = text.split("://");
    let mut stripped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_socket = stripped.ends_with("unix") || stripped.ends_with("unixs");
        let authority = part.split(['/', ' ']).next().unwrap_or_default();
        let host = authority.rfind('@').filter(|_| !is_socket).map_or(0, |at| at + 1);
        stripped.push_str("://");
        stripped.push_str(&part[host..]);
    }
    stripped
}

/// Hides the `user:password@` of the URLs in a text, and the values of options whose names suggest a secret.
pub fn without_credentials(text: &str) -> String {
    without_secret_options(&without_user_info(text))
}

pub(crate) fn without_user_info(text: &str) -> String {
    let mut parts = text.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let place = part.split(['?', '&', ' ']).next().unwrap_or_default();
        let authority = place.split('/').next().unwrap_or_default();
        // AWS's secret keys contain slashes, so what follows a colon is a password unless it is a port.
        let has_password = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err());
        let whole = part.split(['/', '?', ' ']).next().unwrap_or_default();
        shown += &match whole.rfind('@').or(place.find('@').filter(|_| has_password)) {
            Some(at) => format!("://{HIDDEN}{}", &part[at..]),
            None => format!("://{part}"),
        };
    }
    shown
}

fn without_secret_options(text: &str) -> String {
    let hide = |part: &str| match part.split_once('=').filter(|(name, _)| is_secret(name)) {
        Some((name, rest)) if !rest.starts_with(HIDDEN) => {
            let value = rest.split(['?', '&', ';', ' ', '"', '\n']).next().unwrap_or_default();
            // A colon ends the URL in an error.
            format!("{name}={HIDDEN}{}", &rest[value.trim_end_matches(':').len()..])
        }
        _ => part.to_owned(),
    };
    let Some((place, query)) = text.split_once('?') else { return text.to_owned() };
    format!("{place}?{}", query.split_inclusive(['?', '&', ';']).map(hide).collect::<String>())
}

/// Whether the name of an option or variable suggests that its value is a secret.
pub fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let ends = ["sig", "signature", "sas", "key", "secret", "token", "password", "passwd", "pass", "credentials"];
    !name.contains(' ') && ends.iter().any(|end| name.ends_with(end))
}

/// Removes secrets from a text for users: secret keys, and credentials in URLs.
pub fn without_keys(text: &str) -> String {
    without_credentials(&without_secret_keys(text))
}

/// Whether a text has an age secret key, or a private key in PEM format.
pub fn has_secret_key(text: &str) -> bool {
    without_secret_keys(text) != text
}

/// Removes age secret keys, and private keys in PEM format.
pub(crate) fn without_secret_keys(text: &str) -> String {
    without_pem_keys(&without_age_keys(text))
}

fn without_age_keys(text: &str) -> String {
    const SECRET: &str = "AGE-SECRET-KEY-";
    let mut shown = String::new();
    let mut rest = text;
    while let Some(at) = rest.to_ascii_uppercase().find(SECRET) {
        let key = &rest[at + SECRET.len()..];
        let after = key.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '-');
        shown.push_str(&rest[..at]);
        // A message may show how such keys begin.
        shown.push_str(if after.starts_with("...") { &rest[at..rest.len() - after.len()] } else { SECRET_KEY });
        rest = after;
    }
    shown + rest
}

fn without_pem_keys(text: &str) -> String {
    const LABEL_END: &str = "PRIVATE KEY-----";
    let mut shown = String::new();
    let mut rest = text;
    while let Some((before, body)) = rest.split_once(LABEL_END) {
        shown.push_str(before.rsplit_once("-----BEGIN ").map_or(before, |(before, _)| before));
        shown.push_str(SECRET_KEY);
        rest = body.split_once(LABEL_END).map_or("", |(_, after)| after);
    }
    shown + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_urls_are_hidden() {
        for (text, expected) in [
            ("az://c?sv=2024&sig=a%2Fb%3D: unknown option", "az://c?sv=2024&sig=(not shown): unknown option"),
            ("az://c?account-key=a/b==&account=x", "az://c?account-key=(not shown)&account=x"),
            ("az://c?endpoint=https://h?sig=a", "az://c?endpoint=https://h?sig=(not shown)"),
            ("az://c?s=AccountName=x;AccountKey=a==;b=c", "az://c?s=AccountName=x;AccountKey=(not shown);b=c"),
            ("s3://id:a/b@bucket/path", "s3://(not shown)@bucket/path"),
            ("s3://b?endpoint=http://me:a&b@h", "s3://b?endpoint=http://(not shown)@h"),
        ] {
            assert_eq!(without_credentials(text), expected);
            assert_eq!(without_credentials(expected), expected);
        }
        let harmless = "s3://b/a@b?endpoint=http://h:1/a@b&sse-kms-key-id=alias/x&credentials-file=/key";
        assert_eq!(without_credentials(harmless), harmless);
    }

    #[test]
    fn secrets_in_a_command_line_are_hidden() {
        for (line, expected) in [
            ("--user root:a:b --user=root:a=b --user root", "--user root:* --user=root:* --user root"),
            ("--password a --password=b --password= c", "--password * --password=* --password= c"),
            ("--password --a=b --name password c", "--password * --name password c"),
            ("--auth-jwt-token a --auth-token simple", "--auth-jwt-token * --auth-token simple"),
            ("--discovery-password a -discovery-password=b", "--discovery-password * -discovery-password=*"),
            ("--endpoints=http://a:1,http://me:b@c:1", "--endpoints=http://a:1,http://*@c:1"),
            ("-- --backup-repo az://c?sig=a --key=file", "-- --backup-repo az://c?sig=* --key=file"),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(command_line(&words).join(" "), expected.replace('*', HIDDEN));
        }
    }

    #[test]
    fn stripped_endpoints_keep_their_addresses() {
        assert_eq!(strip_user_info("http://me:a@b@h:1,https://me@i:1"), "http://h:1,https://i:1");
        for socket in ["unix://etcd@1:0", "unixs:///run/etcd@1/socket"] {
            assert_eq!(strip_user_info(socket), socket);
        }
    }

    #[test]
    fn secret_keys_are_hidden() {
        for key in [
            "AGE-SECRET-KEY-1QYQSZ",
            "AGE-SECRET-KEY-PQ-1QYQSZ",
            "-----BEGIN EC PRIVATE KEY-----\nMHcC\n-----END EC PRIVATE KEY-----",
        ] {
            assert_eq!(without_keys(&format!("open {key}: no file")), "open (a secret key): no file");
        }
        assert_eq!(without_keys("open -----BEGIN PRIVATE KEY-----\nMHcC"), "open (a secret key)");
        assert!(!has_secret_key("no age secret key (AGE-SECRET-KEY-1...)"));
    }
}
