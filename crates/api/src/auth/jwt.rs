//! Signed tokens (JWT), for `--auth-token=jwt`: they contain the user, the auth revision and the expiry, so that
//! members need not remember them.
//!
//! ```text
//! {"alg":"RS256","typ":"JWT"} . {"exp":1798761600,"revision":5,"username":"ann"} . signature       each in base64
//! ```
//!
//! A token from an older auth revision is rejected when keys are accessed, and the client logs in again.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dolmen_auth::Identity;
use dolmen_tls::{KeyError, TokenKeys};
use serde_json::{Value, json};

/// Signs and verifies tokens; all members of a cluster have the same keys.
#[derive(Debug)]
pub struct SignedTokens {
    /// `None`: see [`SignedTokens::disabled`].
    keys: Option<TokenKeys>,
    ttl: Duration,
}

impl SignedTokens {
    /// `method`: the JWT name of the algorithm. `public`, `private`: PEM, or a shared secret in place of the private
    /// key. `ttl`: lifetime of a token, which use does not extend.
    ///
    /// # Errors
    /// An unknown method; keys that are missing, of the wrong type, or do not belong together.
    pub fn new(method: &str, public: &[u8], private: &[u8], ttl: Duration) -> Result<Self, KeyError> {
        Ok(Self { keys: Some(TokenKeys::new(method, public, private)?), ttl })
    }

    /// Issues and accepts no token, so that only certificates identify users.
    pub fn disabled() -> Self {
        Self { keys: None, ttl: Duration::ZERO }
    }

    /// Signs a token for a user who has logged in. `now`: time since 1970. `None`: there is no private key.
    pub fn assign(&self, who: &Identity, now: Duration) -> Option<String> {
        let keys = self.keys.as_ref()?;
        let header = json!({ "alg": keys.method(), "typ": "JWT" });
        let claims = json!({ "exp": (now + self.ttl).as_secs(), "revision": who.revision, "username": who.user });
        let signed = format!("{}.{}", encoded(&header), encoded(&claims));
        let signature = keys.sign(signed.as_bytes())?;
        Some(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Verifies a token and returns its user.
    ///
    /// # Errors
    /// What is wrong with the token; contains no part of it.
    pub fn identity(&self, token: &str, now: Duration) -> Result<Identity, TokenError> {
        let keys = self.keys.as_ref().ok_or(TokenError::WrongMethod)?;
        let mut parts = token.rsplitn(2, '.');
        let (Some(signature), Some(signed)) = (parts.next(), parts.next()) else { return Err(TokenError::Malformed) };
        let Some((header, claims)) = signed.split_once('.') else { return Err(TokenError::Malformed) };
        // The method must match the configuration; the token's own choice is not trusted.
        if decoded(header)?["alg"].as_str() != Some(keys.method()) {
            return Err(TokenError::WrongMethod);
        }
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| TokenError::Malformed)?;
        if !keys.verify(signed.as_bytes(), &signature) {
            return Err(TokenError::WrongKey);
        }
        let claims = decoded(claims)?;
        // As in etcd, a time of 0 counts as unset.
        let seconds = |name: &str| match claims.get(name) {
            None => Ok(None),
            Some(time) => {
                time.as_f64().map(|time| Some(time).filter(|time| *time != 0.0)).ok_or(TokenError::Claim("exp or nbf"))
            }
        };
        if seconds("exp")?.is_some_and(|end| now.as_secs_f64() >= end) {
            return Err(TokenError::Expired);
        }
        if seconds("nbf")?.is_some_and(|begin| now.as_secs_f64() < begin) {
            return Err(TokenError::NotValidYet);
        }
        let user = claims["username"].as_str().ok_or(TokenError::Claim("username"))?.to_owned();
        // Programs that sign their own tokens may write it as 5.0.
        let revision = claims["revision"].as_f64().ok_or(TokenError::Claim("revision"))? as i64 as u64;
        Ok(Identity { user, revision })
    }
}

/// Why a signed token is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("not a signed token")]
    Malformed,
    #[error("the token is signed with a method other than the one in --auth-token")]
    WrongMethod,
    #[error("the signature does not match the key in --auth-token")]
    WrongKey,
    #[error("the token's claim {0} is missing or has the wrong type")]
    Claim(&'static str),
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotValidYet,
}

fn encoded(value: &Value) -> String {
    URL_SAFE_NO_PAD.encode(value.to_string())
}

fn decoded(part: &str) -> Result<Value, TokenError> {
    let bytes = URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice(&bytes).map_err(|_| TokenError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(secret: &[u8]) -> SignedTokens {
        SignedTokens::new("HS256", b"", secret, Duration::from_secs(300)).expect("a secret")
    }

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn ann() -> Identity {
        Identity { user: "ann".into(), revision: 5 }
    }

    #[test]
    fn a_token_is_valid_until_it_expires_and_only_with_its_key() {
        let token = tokens(b"secret").assign(&ann(), NOW).expect("signs");
        let who = |tokens: SignedTokens, after: u64| tokens.identity(&token, NOW + Duration::from_secs(after));
        let found = who(tokens(b"secret"), 299).expect("good");
        assert_eq!((found.user.as_str(), found.revision), ("ann", 5));
        assert_eq!(who(tokens(b"secret"), 300).err(), Some(TokenError::Expired));
        assert_eq!(who(tokens(b"other"), 0).err(), Some(TokenError::WrongKey));
    }

    #[test]
    fn the_expiry_is_a_number_or_unset_as_in_etcd() {
        let signed = |claims: &str| {
            let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256","typ":"JWT"}"#);
            let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(claims));
            let keys = TokenKeys::new("HS256", b"", b"secret").expect("a secret");
            format!("{signed}.{}", URL_SAFE_NO_PAD.encode(keys.sign(signed.as_bytes()).expect("signs")))
        };
        for (end, is_good) in [("0", true), ("null", false), ("\"soon\"", false), ("5", false)] {
            let token = signed(&format!(r#"{{"exp":{end},"revision":7,"username":"root"}}"#));
            assert_eq!(tokens(b"secret").identity(&token, NOW).is_ok(), is_good, "{end}");
        }
    }

    #[test]
    fn a_token_without_expiry_stays_valid_as_in_etcd() {
        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256","typ":"JWT"}"#);
        let claims = URL_SAFE_NO_PAD.encode(r#"{"revision":7,"username":"root"}"#);
        let keys = TokenKeys::new("HS256", b"", b"secret").expect("a secret");
        let signed = format!("{header}.{claims}");
        let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(keys.sign(signed.as_bytes()).expect("signs")));
        let found = tokens(b"secret").identity(&token, NOW).expect("good");
        assert_eq!((found.user.as_str(), found.revision), ("root", 7));
    }

    #[test]
    fn a_modified_token_is_refused() {
        let tokens = tokens(b"secret");
        let token = tokens.assign(&ann(), NOW).expect("signs");
        for at in 0..token.len() {
            let mut bad = token.clone().into_bytes();
            bad[at] = if bad[at] == b'A' { b'B' } else { b'A' };
            assert!(tokens.identity(&String::from_utf8_lossy(&bad), NOW).is_err(), "changed at {at}");
            assert!(tokens.identity(&token[..at], NOW).is_err(), "cut at {at}");
        }
        let (_, claims) = token.split_once('.').expect("parts");
        let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        assert_eq!(tokens.identity(&format!("{none}.{claims}"), NOW).err(), Some(TokenError::WrongMethod));
        for junk in ["", ".", "..", "...", "a.b.c", "abc.17"] {
            assert!(tokens.identity(junk, NOW).is_err(), "{junk:?}");
        }
    }
}
