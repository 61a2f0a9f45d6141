//! What the sessions of a node do: the replies to SESSIONS and STATEMENTS, and the name of an
//! application.
//!
//! Each reply is FILES with a file for each item. The file has the fields of the item in their
//! order: a number or a time in microseconds is a word, and a text is a blob. Later fields are
//! ignored. The fields after `later` in an item may be missing.

use std::time::Duration;

use crate::encoding::{Reader, put_blob, put_u64};
use crate::membership::File;
use crate::message::Response;

/// An OPEN has the name of the application in its field `vfs`, after this text.
const APPLICATION_PREFIX: &str = "application=";
/// A longer name of an application is cut.
const MAX_APPLICATION_BYTES: usize = 64;

/// An item of a reply.
pub trait Item: Sized {
    /// Appends the fields.
    fn put(&self, out: &mut Vec<u8>);
    /// Reads the fields.
    fn read(reader: &mut Reader<'_>) -> Option<Self>;
}

macro_rules! items {
    ($(
        $(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* }
        $(later { $($(#[$later_doc:meta])* $later:ident: $later_type:ty,)* })?;
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)*
            $($($(#[$later_doc])* pub $later: $later_type,)*)?
        }

        impl Item for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
                $($(self.$later.put(out);)*)?
            }

            fn read(reader: &mut Reader<'_>) -> Option<Self> {
                Some(Self {
                    $($field: Item::read(reader)?,)*
                    $($($later: Item::read(reader).unwrap_or_default(),)*)?
                })
            }
        }
    )*};
}

items! {
    /// A client that has opened a database, or that copies databases.
    SessionInfo {
        /// Identifies the session in its cluster.
        id: u64,
        /// The address of its node.
        node: String,
        /// The address of the client, or the process id behind a Unix socket.
        peer: String,
        /// The subject of the client's certificate.
        credential: Option<String>,
        /// The name that the client has given itself.
        application: Option<String>,
        /// The name of the database; `*` for an archiver, which reads all.
        database: String,
        /// `active`, `idle` or `idle in transaction`.
        state: String,
        /// The running statement, or else the last one, without its values. A client that copies
        /// databases has the name of its request here, such as `DUMP`.
        statement: Option<String>,
        /// The age of the session.
        age: Duration,
        /// The time in the present state.
        state_age: Duration,
        /// The age of the open transaction.
        transaction_age: Option<Duration>,
        /// True if the session holds the write lock of its database.
        holds_lock: bool,
        /// The session that holds the write lock for which this session waits; 0 if the holder is
        /// no session, such as a restore.
        waits_for: Option<u64>,
    } later {
        /// The bytes of the pages that the open transaction has changed.
        written_bytes: u64,
        /// The part of them that is replicated, during the commit of a large transaction.
        replicated_bytes: Option<u64>,
    };

    /// The totals of the statements of a database that differ only in their values.
    StatementInfo {
        /// The name of the database.
        database: String,
        /// The statement without its values.
        statement: String,
        /// How often it has run.
        calls: u64,
        /// How often it has failed.
        errors: u64,
        /// The rows that it has returned, or else changed.
        rows: u64,
        /// The time of all calls, with their waits and commits.
        time: Duration,
        /// The part of that time in which the calls have waited for the write lock.
        lock_wait: Duration,
        /// How often its result was another one in the second run of a concurrent transaction.
        conflicts: u64,
        /// How often it has made a concurrent transaction take the write lock before the COMMIT.
        early_locks: u64,
        // The next word is reserved. Version 0.4.0 has a count there, which may be missing.
    };
}

/// The field `vfs` of an OPEN that names an application.
pub fn vfs_of(application: &str) -> String {
    format!(
        "{APPLICATION_PREFIX}{}",
        shortened(application).replace('\0', " ")
    )
}

/// The application that the field `vfs` of an OPEN names.
pub fn application_in(vfs: &[u8]) -> Option<String> {
    let name = vfs.strip_prefix(APPLICATION_PREFIX.as_bytes())?;
    Some(shortened(&String::from_utf8_lossy(name)).to_owned())
}

fn shortened(application: &str) -> &str {
    &application[..application.floor_char_boundary(MAX_APPLICATION_BYTES)]
}

/// The reply with these items.
pub fn encode<T: Item>(items: &[T]) -> Response {
    let file = |item: &T| {
        let mut content = Vec::new();
        item.put(&mut content);
        File {
            name: String::new(),
            content: content.into(),
        }
    };
    Response::Files(items.iter().map(file).collect())
}

/// The items in a reply; `None` if it is another reply.
pub fn decode<T: Item>(response: &Response) -> Option<Vec<T>> {
    let Response::Files(files) = response else {
        return None;
    };
    let item = |file: &File| T::read(&mut Reader::new(&file.content));
    files.iter().map(item).collect()
}

impl Item for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, *self);
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        reader.u64().ok()
    }
}

impl Item for bool {
    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, (*self).into());
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(u64::read(reader)? != 0)
    }
}

impl Item for Duration {
    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.as_micros().try_into().unwrap_or(u64::MAX));
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        u64::read(reader).map(Self::from_micros)
    }
}

impl Item for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_blob(out, self.as_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self::from_utf8_lossy(reader.blob().ok()?).into_owned())
    }
}

/// A word tells whether the value follows.
impl<T: Item> Item for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        if bool::read(reader)? {
            T::read(reader).map(Some)
        } else {
            Some(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_survives_its_reply_and_a_short_file_is_refused() {
        let session = SessionInfo {
            application: Some("ü\0".to_owned()),
            transaction_age: Some(Duration::from_micros(7)),
            holds_lock: true,
            written_bytes: 8192,
            replicated_bytes: Some(0),
            ..SessionInfo::default()
        };
        let sessions = [session, SessionInfo::default()];
        assert_eq!(decode(&encode(&sessions)), Some(sessions.to_vec()));
        assert_eq!(decode::<SessionInfo>(&encode(&[7_u64])), None);
    }

    #[test]
    fn later_fields_may_be_missing_and_unknown_ones_are_ignored() {
        let session = SessionInfo {
            holds_lock: true,
            ..SessionInfo::default()
        };
        let mut bytes = Vec::new();
        session.put(&mut bytes);
        let read = |bytes: &[u8]| SessionInfo::read(&mut Reader::new(bytes)).unwrap();
        assert_eq!(read(&bytes[..bytes.len() - 2 * size_of::<u64>()]), session);

        7_u64.put(&mut bytes);
        assert_eq!(read(&bytes), session);
    }
}
