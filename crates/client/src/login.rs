//! Where tokens are kept.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use http::header::HeaderValue;

/// Which credentials a client uses.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Credentials {
    All,
    /// The token that it has. It never logs in.
    Token,
    None,
}

/// The result of the logins at the configured endpoints, or at one other URL.
#[derive(Default)]
pub(crate) struct Slot {
    state: Mutex<State>,
    /// Held while a new token is fetched, so that many rejected calls fetch only one.
    pub refreshing: tokio::sync::Mutex<()>,
}

#[derive(Clone, Default)]
enum State {
    #[default]
    NoLogin,
    /// There is no token if authentication is off.
    LoggedIn(Option<HeaderValue>),
}

impl Slot {
    pub fn set(&self, token: Option<HeaderValue>) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = State::LoggedIn(token);
    }

    fn state(&self) -> State {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The slots of a client. A URL that is not configured may lead to another cluster, so a login there must neither
/// replace nor clear the token of the endpoints.
#[derive(Default)]
pub(crate) struct Slots {
    pub of_endpoints: Arc<Slot>,
    elsewhere: Mutex<HashMap<String, Arc<Slot>>>,
}

impl Slots {
    /// The slot of a URL that is not configured.
    pub fn at(&self, url: &str) -> Arc<Slot> {
        let mut elsewhere = self.elsewhere.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(elsewhere.entry(url.to_owned()).or_default())
    }

    /// The token in a slot. Until its first login, that is the token of the endpoints, which all members accept.
    pub fn token(&self, slot: &Slot) -> Option<HeaderValue> {
        match (slot.state(), self.of_endpoints.state()) {
            (State::LoggedIn(token), _) | (State::NoLogin, State::LoggedIn(token)) => token,
            (State::NoLogin, State::NoLogin) => None,
        }
    }
}
