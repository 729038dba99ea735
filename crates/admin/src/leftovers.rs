//! Recognizes the files that editors and package managers leave in the folder of `--initial-users`, and so the users that were
//! made from them.

/// Extensions of such files. A number or a date may follow.
const EXTENSIONS: &[&str] = &[
    "apk-new", "bak", "bck", "bkp", "old", "orig", "pacnew", "pacorig", "pacsave", "rej", "rpmnew", "rpmorig",
    "rpmsave", "save", "swn", "swo", "swp", "swx", "tmp",
];
/// Suffixes that also occur in real names, such as `db.backup`. They count only if the name without the suffix exists
/// too.
const ENDINGS: &[&str] = &[" - copy", " copy", "-bak", "_bak", ".backup", ".copy", ".dist", ".new", ".temp"];

/// Whether `name` is that of a backup or temporary file. `names`: all names beside it.
pub fn is_leftover(name: &str, names: &[String]) -> bool {
    let lower = name.to_ascii_lowercase();
    let unnumbered = lower.trim_end_matches(|c: char| c.is_ascii_digit() || ".-_: ()".contains(c));
    let extension = unnumbered.rsplit_once('.').map_or("", |(_, extension)| extension);
    let is_copy = |ending: &&str| {
        unnumbered.strip_suffix(ending).is_some_and(|stem| names.iter().any(|other| other.eq_ignore_ascii_case(stem)))
    };
    name.ends_with('~')
        || name.starts_with('#') && name.ends_with('#')
        || name.contains("___jb_")
        || name.split_once(".prefix").is_some_and(|(_, rest)| rest.starts_with(|c: char| !c.is_alphabetic()))
        || EXTENSIONS.contains(&extension)
        || ["dpkg-", "ucf-"].iter().any(|tool| extension.starts_with(tool))
        || ENDINGS.iter().any(is_copy)
        || name.ends_with(')') && is_copy(&"")
        || name.strip_prefix("sed").is_some_and(is_random)
}

/// Like [`is_leftover`], but also matches names that may be intentional: another name followed by a number, a date or
/// `old`.
pub fn may_be_leftover(name: &str, names: &[String]) -> bool {
    const SEPARATORS: [char; 4] = ['.', '-', '_', ' '];
    let mut endings = names.iter().filter_map(|other| name.strip_prefix(other.as_str())?.strip_prefix(SEPARATORS));
    let is_filler = |c: char| c.is_ascii_digit() || SEPARATORS.contains(&c);
    is_leftover(name, names) || endings.any(|it| ["", "old", "orig", "copy"].contains(&it.trim_matches(is_filler)))
}

/// Whether this looks like the six characters that `mkstemp` chooses.
fn is_random(text: &str) -> bool {
    text.len() == 6 && text.chars().all(|c| c.is_ascii_alphanumeric()) && text.chars().any(|c| c.is_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_files_are_distinguished_from_user_names() {
        let names = ["app".to_owned()];
        let leftovers = "app~|app.~1~|#app#|app.bak|gone.BAK|app.bak2|app.bak.2026-01-31|app.save.1|root.orig|app.swp|\
            app.rpmnew|app.dpkg-old|app.ucf-dist|app.pacsave|app.prefix~|app.prefix.txt|app.prefix-e|app.new|app copy 2|\
            app - Copy (2)|app___jb_old___|sedX3kq9a|app (1)";
        leftovers.split('|').for_each(|name| assert!(is_leftover(name, &names), "{name}"));
        let real =
            "app|app2|app.1|app.prefix|app.reader|app-backup|db.backup|old|jo.baker|a@example.org|sedgewick|1001";
        real.split('|').for_each(|name| assert!(!is_leftover(name, &names), "{name}"));
        for name in ["app-old", "app.1", "app.20261230"] {
            assert!(may_be_leftover(name, &names) && !is_leftover(name, &names), "{name}");
        }
        assert!(!["app", "app2", "app-reader", "db-1"].iter().any(|name| may_be_leftover(name, &names)));
    }
}
