//! Password hashing with bcrypt. All of this is slow by design: never call it on a thread that others wait for.

use bytes::Bytes;

/// bcrypt ignores further bytes, so longer passwords are rejected.
pub const MAX_PASSWORD_BYTES: usize = 72;

/// Why a password cannot be hashed. The text is that of Go's bcrypt, which etcd passes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    #[error("bcrypt: password length exceeds 72 bytes")]
    TooLong,
    #[error("bcrypt: no randomness for a salt")]
    NoRandomness,
}

/// Returns the hash that `UserAdd` and `UserChangePassword` carry through the log, in base64 as in etcd. `cost`: 4 to
/// 31; each step doubles the work.
///
/// # Errors
/// The password is longer than [`MAX_PASSWORD_BYTES`].
pub fn hash_password(password: &str, cost: u32) -> Result<String, PasswordError> {
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(PasswordError::TooLong);
    }
    let parts = bcrypt::hash_with_result(password, cost).map_err(|_| PasswordError::NoRandomness)?;
    Ok(encode(&parts.format_for_version(bcrypt::Version::TwoA)))
}

fn encode(hash: &str) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(hash)
}

/// The hash as it is stored, from the form that [`hash_password`] returns.
pub fn decode(hashed: &str) -> Option<Bytes> {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.decode(hashed).ok().map(Bytes::from)
}

/// Hashes the password of an entry written by etcd before 3.5, which contains it in plain text. Those versions used a
/// different salt on each member; here the salt is derived from the entry, so that members agree.
pub(crate) fn hash_of_old_entry(name: &str, password: &str) -> Option<Bytes> {
    const COST: u32 = 10;
    let mut salt = [0u8; 16];
    for (at, byte) in name.bytes().chain([0]).chain(password.bytes()).enumerate() {
        let place = at % salt.len();
        salt[place] = salt[place].rotate_left(3) ^ byte;
    }
    let parts = bcrypt::hash_with_salt(password, COST, salt).ok()?;
    Some(parts.format_for_version(bcrypt::Version::TwoA).into_bytes().into())
}

/// A user's stored hash and the auth revision at which it was read, so that the comparison can run on another thread.
#[derive(Clone)]
pub struct Password {
    pub(crate) hash: Bytes,
    /// A login is valid only if this is still the auth revision when it is applied.
    pub revision: u64,
}

impl Password {
    /// Whether `password` is correct. Takes the same time if it is wrong.
    pub fn is(&self, password: &str) -> bool {
        str::from_utf8(&self.hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_matches_only_its_password() {
        let hash = decode(&hash_password("secret", 4).expect("short enough")).expect("base64");
        assert!(hash.starts_with(b"$2a$04$"), "as Go's bcrypt writes it");
        let stored = Password { hash, revision: 1 };
        assert!(stored.is("secret") && !stored.is("Secret") && !stored.is(""));
        assert!(!Password { hash: "no hash".into(), revision: 1 }.is("secret"));
        assert!(hash_password(&"x".repeat(72), 4).is_ok());
        assert_eq!(hash_password(&"x".repeat(73), 4), Err(PasswordError::TooLong));
    }

    #[test]
    fn a_hash_from_go_is_accepted() {
        // bcrypt's own published test vector, also used by golang.org/x/crypto.
        let hash = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        let stored = Password { hash: hash.into(), revision: 1 };
        assert!(stored.is("allmine") && !stored.is("all"));
    }

    #[test]
    fn members_agree_on_an_old_entry() {
        let hash = hash_of_old_entry("alice", "secret").expect("hashed");
        assert_eq!(hash_of_old_entry("alice", "secret"), Some(hash.clone()));
        assert_ne!(hash_of_old_entry("bob", "secret"), Some(hash.clone()));
        assert!(Password { hash, revision: 1 }.is("secret"));
    }

    /// Members of different releases must store the same hash.
    #[test]
    fn the_hash_of_an_old_entry_never_changes() {
        let hash = hash_of_old_entry("alice", "a password that is longer than the salt").expect("hashed");
        assert_eq!(hash, "$2a$10$Jb/2tbnzc9W7QKZBif5f.utqpdJyO5NxreBjjYYGXqsK01Qlx0yRy");
    }
}
