//! Simple tokens, made of random letters and the index of the entry that assigned them. Every member knows them from
//! the log. They are not stored on disk, so a restart invalidates them, and clients log in again.
//!
//! In Go etcd, the same token ends with the index of the preceding entry. Both forms are accepted, but Go members and
//! the first release of Dolmen each know only their own: [`Tokens::for_client`] chooses.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use dolmen_env::Mono;
use dolmen_types::{Index, MemberId};
use parking_lot::Mutex;

/// Length of the part before the dot: random letters of [`TOKEN_LETTERS`], chosen by the API layer.
pub const TOKEN_PREFIX_BYTES: usize = 16;
/// The characters of a token's random part, as in etcd.
pub const TOKEN_LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Maximum number of tokens, about 15 MB. When it is exceeded, the tenth that would expire soonest is dropped: those
/// clients log in again.
pub const MAX_TOKENS: usize = 100_000;

/// The simple tokens known to this process. A token expires when it was not used for its TTL.
#[derive(Debug)]
pub struct Tokens {
    ttl_nanos: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    enabled: bool,
    tokens: HashMap<String, Token>,
    /// Time of the next search for expired tokens.
    sweep_at: Mono,
    /// Members that refuse tokens in Go etcd's format, as far as this process has heard from them.
    legacy_members: BTreeSet<MemberId>,
}

#[derive(Debug)]
struct Token {
    user: Arc<str>,
    ends: Mono,
}

impl Tokens {
    /// `ttl_seconds`: how long an unused token stays valid (`--auth-token-ttl`); 0 selects etcd's default of 300.
    pub fn new(ttl_seconds: u64) -> Self {
        let seconds = if ttl_seconds == 0 { 300 } else { ttl_seconds };
        Self { ttl_nanos: seconds.saturating_mul(1_000_000_000), state: Mutex::default() }
    }

    /// The user of a token; each use extends its validity. `None` when it is unknown on this member or has expired.
    pub fn user_of(&self, token: &str, now: Mono) -> Option<Arc<str>> {
        let mut state = self.state.lock();
        let found = match state.tokens.get_mut(token) {
            Some(found) => found,
            None => state.tokens.get_mut(&shifted(token, 1)?)?,
        };
        if now >= found.ends {
            return None;
        }
        found.ends = Mono(now.0.saturating_add(self.ttl_nanos));
        Some(found.user.clone())
    }

    /// Records whether a member runs a release of Dolmen that refuses tokens in Go etcd's format.
    pub fn set_legacy(&self, member: MemberId, is_legacy: bool) {
        let members = &mut self.state.lock().legacy_members;
        if is_legacy {
            members.insert(member);
        } else {
            members.remove(&member);
        }
    }

    /// The form in which a client gets a token that the log assigned: Go's, unless a current member would refuse it.
    pub fn for_client(&self, token: String, is_member: impl Fn(MemberId) -> bool) -> String {
        if self.state.lock().legacy_members.iter().copied().any(is_member) {
            return token;
        }
        shifted(&token, -1).unwrap_or(token)
    }

    /// The index in a token: that of the entry that assigned it, or the one before. A member that has not applied the entry
    /// after this index may still learn the token.
    pub fn index_of(token: &str) -> Option<Index> {
        let (prefix, index) = token.split_once('.')?;
        if prefix.is_empty() { None } else { index.parse().ok().map(Index::new) }
    }

    pub(crate) fn enable(&self) {
        self.state.lock().enabled = true;
    }

    pub(crate) fn disable(&self) {
        let mut state = self.state.lock();
        state.enabled = false;
        state.tokens.clear();
    }

    /// Sets the state after a start or an installed snapshot.
    pub fn set_enabled(&self, enabled: bool) {
        if enabled { self.enable() } else { self.disable() }
    }

    /// Makes a token valid on this member.
    pub fn assign(&self, user: &str, token: &str, now: Mono) {
        let mut state = self.state.lock();
        if !state.enabled {
            return;
        }
        if now >= state.sweep_at || state.tokens.len() >= MAX_TOKENS {
            state.tokens.retain(|_, token| now < token.ends);
            state.sweep_at = Mono(now.0.saturating_add(self.ttl_nanos));
        }
        if state.tokens.len() >= MAX_TOKENS {
            forget_oldest_tenth(&mut state.tokens, |token| token.ends);
        }
        let ends = Mono(now.0.saturating_add(self.ttl_nanos));
        state.tokens.insert(token.to_owned(), Token { user: user.into(), ends });
    }

    pub(crate) fn forget_user(&self, user: &str) {
        self.state.lock().tokens.retain(|_, token| token.user.as_ref() != user);
    }
}

/// The token with `by` added to its index.
fn shifted(token: &str, by: i64) -> Option<String> {
    let (prefix, index) = token.split_once('.')?;
    Some(format!("{prefix}.{}", index.parse::<u64>().ok()?.checked_add_signed(by)?))
}

/// Removes about a tenth of a full map: the values with the lowest `time`, including all that are equal.
pub fn forget_oldest_tenth<K, V, T: Ord + Copy>(map: &mut HashMap<K, V>, time: impl Fn(&V) -> T) {
    let mut times: Vec<T> = map.values().map(&time).collect();
    if !times.is_empty() {
        let (_, tenth, _) = times.select_nth_unstable(map.len() / 10);
        let tenth = *tenth;
        map.retain(|_, value| time(value) > tenth);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    #[test]
    fn a_token_lives_as_long_as_it_is_used() {
        let tokens = Tokens::new(10);
        tokens.assign("alice", "early.1", at(0));
        assert_eq!(tokens.user_of("early.1", at(0)), None, "nobody is checked yet");
        tokens.enable();
        tokens.assign("alice", "abc.5", at(0));
        assert_eq!(tokens.user_of("abc.5", at(9)).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of("abc.5", at(18)).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of("abc.5", at(28)), None);
        assert_eq!(tokens.user_of("abd.5", at(1)), None);
    }

    #[test]
    fn removing_a_user_or_disabling_auth_invalidates_tokens() {
        let tokens = Tokens::new(0);
        tokens.enable();
        tokens.assign("alice", "a.1", at(0));
        tokens.assign("alice", "b.2", at(0));
        tokens.assign("bob", "c.3", at(0));
        tokens.forget_user("alice");
        assert_eq!(tokens.user_of("a.1", at(1)).or(tokens.user_of("b.2", at(1))), None);
        assert!(tokens.user_of("c.3", at(1)).is_some());
        tokens.disable();
        tokens.enable();
        assert_eq!(tokens.user_of("c.3", at(1)), None);
    }

    #[test]
    fn the_number_of_tokens_is_limited() {
        let tokens = Tokens::new(1_000_000);
        tokens.enable();
        for n in 0..=MAX_TOKENS as u64 {
            tokens.assign("alice", &format!("t.{n}"), at(n));
        }
        let kept = tokens.state.lock().tokens.len();
        assert!(kept <= MAX_TOKENS, "{kept}");
        assert_eq!(tokens.user_of("t.0", at(MAX_TOKENS as u64)), None, "the one that would end soonest went first");
        assert!(tokens.user_of(&format!("t.{MAX_TOKENS}"), at(MAX_TOKENS as u64)).is_some());
    }

    #[test]
    fn expired_tokens_are_removed() {
        let tokens = Tokens::new(10);
        tokens.enable();
        for n in 0..100 {
            tokens.assign("alice", &format!("t.{n}"), at(n));
        }
        assert!(tokens.state.lock().tokens.len() <= 21);
    }

    #[test]
    fn a_token_names_its_entry() {
        assert_eq!(Tokens::index_of("abc.17"), Some(Index::new(17)));
        for junk in ["", "abc", ".1", "abc.", "abc.x", "abc.1.2"] {
            assert_eq!(Tokens::index_of(junk), None, "{junk:?}");
        }
    }

    #[test]
    fn both_forms_are_accepted_and_gos_is_issued_unless_a_member_refuses_it() {
        let tokens = Tokens::new(10);
        tokens.enable();
        tokens.assign("alice", "abc.5", at(0));
        let known = ["abc.3", "abc.4", "abc.5", "abc.6"].map(|token| tokens.user_of(token, at(1)).is_some());
        assert_eq!(known, [false, true, true, false]);
        let issued = |is_member: bool| tokens.for_client("abc.5".to_owned(), |_| is_member);
        assert_eq!(issued(true), "abc.4");
        let member = MemberId::new(2).unwrap();
        tokens.set_legacy(member, true);
        assert_eq!([issued(true), issued(false)], ["abc.5", "abc.4"]);
        tokens.set_legacy(member, false);
        assert_eq!(issued(true), "abc.4");
    }

    #[test]
    fn a_snapshot_without_authentication_invalidates_tokens() {
        let tokens = Tokens::new(10);
        tokens.set_enabled(true);
        tokens.assign("alice", "a.1", at(0));
        assert!(tokens.user_of("a.1", at(1)).is_some());
        tokens.set_enabled(false);
        tokens.set_enabled(true);
        assert_eq!(tokens.user_of("a.1", at(1)), None);
    }

    #[test]
    fn a_login_ends_no_token_that_is_still_valid() {
        let tokens = Tokens::new(10);
        tokens.enable();
        for (token, seconds) in [("a.10", 0), ("b.20", 5), ("c.30", 12)] {
            tokens.assign("alice", token, at(seconds));
        }
        assert_eq!(["a.10", "b.20", "c.30"].map(|token| tokens.user_of(token, at(12)).is_some()), [false, true, true]);
    }

    #[test]
    fn a_full_map_loses_only_its_oldest_tenth() {
        let mut map: HashMap<u32, u32> = (0..100).map(|n| (n, n)).collect();
        forget_oldest_tenth(&mut map, |time| *time);
        assert_eq!((map.len(), map.values().min()), (89, Some(&11)));
    }
}
