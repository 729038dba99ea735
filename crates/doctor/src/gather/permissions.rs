//! Which keys doctor's user may read. Operators alert on denied calls, so doctor asks before it reads.

use bytes::Bytes;
use dolmen_admin::browse::access::{Readable, user_name};
use dolmen_client::{Client, prefix_end, text};

use super::{CALL_TIMEOUT, Session};
use crate::observations::{Contact, Missing};

/// Gives sessions that skip the reads which a member is known to deny.
pub struct Permissions {
    session: Session,
    /// All keys if the permissions are not known, as with a token or without a quorum.
    readable: Readable,
}

impl Permissions {
    pub async fn read(session: &Session, client: &Client, contact: &Contact) -> Self {
        let session = session.as_user(&contact.conditions);
        let lacks_root = contact.conditions.as_ref().is_ok_and(|report| report.redacted);
        let readable = match lacks_root.then(|| user_name(&session.config)).flatten() {
            Some(user) => match session.within(CALL_TIMEOUT / 2, Readable::read(client, &user)).await {
                Err(Missing::Failed(why)) if why == text::USER_NOT_FOUND => Readable::none(),
                readable => readable.unwrap_or_default(),
            },
            None => Readable::default(),
        };
        Self { session, readable }
    }

    pub fn for_key(&self, key: &str) -> Session {
        self.for_range(key.to_owned().into(), format!("{key}\0").into())
    }

    pub fn for_prefix(&self, prefix: &str) -> Session {
        self.for_range(prefix.to_owned().into(), prefix_end(prefix.as_bytes()).into())
    }

    pub fn for_all_keys(&self) -> Session {
        self.for_range(Bytes::from_static(&[0]), Bytes::from_static(&[0]))
    }

    fn for_range(&self, start: Bytes, end: Bytes) -> Session {
        let range = (start, end);
        let refusal = (self.readable.clip(&range) != [range]).then_some(Missing::Denied);
        Session { skipped: self.session.skipped.clone().or(refusal), ..self.session.clone() }
    }
}
