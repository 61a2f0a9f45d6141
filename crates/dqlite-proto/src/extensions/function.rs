//! SQL functions that run in the client. The node calls them while a statement runs.
//!
//! ```text
//! client                          node
//!   DEFINE twice, QUERY_SQL ─────►
//!                           ◄───── EMPTY, CALL twice(21)
//!   RETURN 42               ─────►
//!                           ◄───── ROWS
//! ```
//!
//! A CALL precedes the last reply to its request. RETURN overtakes the requests that wait at the
//! node, and has no reply. A node has at most one call open, and ignores a RETURN to any other.
//!
//! A client sends changed definitions before its next statement. Batches and repeated queries
//! refuse calls, so that none is repeated.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::decode_error::DecodeError;
use crate::encoding::{Reader, WORD, put_u64};
use crate::framing::Header;
use crate::message::ResponseKind;
use crate::params::{Params, ParamsRef};
use crate::value::ValueRef;
use crate::violation::Violation;

/// SQLite's limits for a function.
const MAX_NAME_BYTES: usize = 255;
const MAX_ARGUMENTS: i32 = 1000;

macro_rules! numbered {
    (
        $(#[$doc:meta])* $type:ident:
        $($(#[$variant_doc:meta])* $variant:ident = $number:literal,)*
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $type {
            $($(#[$variant_doc])* $variant = $number,)*
        }

        impl $type {
            /// The variant with this number in the protocol.
            pub const fn from_wire(number: u64) -> Option<Self> {
                match number {
                    $($number => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

numbered! {
    /// What a client defines.
    FunctionKind:
    /// A function of one row.
    Scalar = 0,
    /// A function of one row whose result depends only on its arguments.
    Deterministic = 1,
    /// An aggregate.
    Aggregate = 2,
    /// An aggregate that can also be a window function.
    Window = 3,
    /// An order of texts. It gets two, and returns an integer whose sign is their order.
    Collation = 4,
    /// The authorizer of the session, which has no name. It gets the five arguments of SQLite's.
    Authorizer = 5,
}

numbered! {
    /// What a call asks for.
    Method:
    /// The result of a scalar function, a collation or the authorizer.
    Call = 0,
    /// Add a row to an aggregate.
    Step = 1,
    /// Remove a row from a window.
    Inverse = 2,
    /// The current result of a window.
    Value = 3,
    /// The result of an aggregate, whose state is not used again.
    Final = 4,
}

/// How SQL names a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    /// The kind.
    pub kind: FunctionKind,
    /// The name, in any case.
    pub name: String,
    /// The number of arguments; -1 for any.
    pub arguments: i32,
}

/// The functions of a connection. It outlives sessions: each one sends the changes that its node
/// has not seen, before the next statement.
#[derive(Debug, Default)]
pub struct Definitions {
    /// The number of changes so far.
    version: AtomicU64,
    /// The index is the id of a function.
    entries: Mutex<Vec<Entry>>,
}

#[derive(Debug)]
struct Entry {
    signature: Signature,
    is_defined: bool,
    version: u64,
}

/// A CALL message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Counts the calls of a connection; RETURN repeats it.
    pub number: u64,
    /// The id of the function.
    pub function: u64,
    /// What it asks for.
    pub method: Method,
    /// Identifies the state of an aggregate within a request; 0 if it has had no row.
    pub state: u64,
    /// A tuple of schema 1.
    arguments: Bytes,
}

impl Signature {
    /// Returns an error if SQLite would refuse it.
    fn check(&self) -> Result<(), Violation> {
        let why = if self.name.contains('\0') {
            "its name has a NUL character"
        } else if self.name.len() > MAX_NAME_BYTES {
            "its name has more than 255 bytes"
        } else if !(-1..=MAX_ARGUMENTS).contains(&self.arguments) {
            "the number of arguments must be from 0 to 1000, or -1 for any"
        } else {
            return Ok(());
        };
        Err(Violation::Function(why))
    }

    /// Returns true if SQLite keeps only one of the two.
    fn replaces(&self, other: &Self) -> bool {
        let namespace = |kind| match kind {
            FunctionKind::Collation | FunctionKind::Authorizer => kind,
            _ => FunctionKind::Scalar,
        };
        namespace(self.kind) == namespace(other.kind)
            && self.arguments == other.arguments
            && self.name.eq_ignore_ascii_case(&other.name)
    }
}

impl Definitions {
    /// Defines or removes a function, and returns its id. A replacement keeps the id.
    pub fn set(&self, signature: Signature, is_defined: bool) -> Result<usize, Violation> {
        signature.check()?;
        let mut entries = self.entries();
        let id = entries
            .iter()
            .position(|entry| signature.replaces(&entry.signature))
            .unwrap_or(entries.len());
        let entry = Entry {
            signature,
            is_defined,
            version: self.version().wrapping_add(1),
        };
        self.version.store(entry.version, Ordering::Release);
        match entries.get_mut(id) {
            Some(old) => *old = entry,
            None => entries.push(entry),
        }
        Ok(id)
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.entries().iter().any(|entry| entry.is_defined)
    }

    pub(crate) fn has_authorizer(&self) -> bool {
        let is_authorizer = |entry: &Entry| entry.signature.kind == FunctionKind::Authorizer;
        (self.entries().iter()).any(|entry| entry.is_defined && is_authorizer(entry))
    }

    /// The tuple of a DEFINE with all changes after a version.
    pub(crate) fn changes_since(&self, version: u64) -> Result<Params, Violation> {
        let mut tuple = Params::new();
        for (id, entry) in (0..=i64::MAX).zip(self.entries().iter()) {
            if entry.version > version {
                let id = entry.is_defined.then_some(ValueRef::Integer(id));
                tuple.push(id.unwrap_or(ValueRef::Null))?;
                tuple.push(ValueRef::Integer(entry.signature.kind as i64))?;
                tuple.push(ValueRef::Text(entry.signature.name.as_bytes()))?;
                tuple.push(ValueRef::Integer(entry.signature.arguments.into()))?;
            }
        }
        Ok(tuple)
    }

    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Decodes the tuple of a DEFINE: signatures with their ids, or without one to remove them. `None`
/// if it is malformed.
pub fn changes(tuple: ParamsRef<'_>) -> Option<Vec<(Option<u64>, Signature)>> {
    use ValueRef::{Integer, Null, Text};
    let change = |values: &[ValueRef<'_>]| {
        let [id, Integer(kind), Text(name), Integer(arguments)] = *values else {
            return None;
        };
        let id = match id {
            Integer(id) => Some(id.try_into().ok()?),
            Null => None,
            _ => return None,
        };
        let signature = Signature {
            kind: FunctionKind::from_wire(kind.try_into().ok()?)?,
            name: str::from_utf8(name).ok()?.to_owned(),
            arguments: arguments.try_into().ok()?,
        };
        signature.check().ok().map(|()| (id, signature))
    };
    let values: Vec<_> = tuple.values().collect();
    values.chunks(4).map(change).collect()
}

impl Call {
    /// Returns the whole message, for servers. `None` if it is too large.
    pub fn message(
        number: u64,
        (function, method, state): (u64, Method, u64),
        arguments: ParamsRef<'_>,
    ) -> Option<Vec<u8>> {
        let fields = [number, function, method as u64, state];
        let bytes = arguments.size(1).checked_add(size_of_val(&fields))?;
        let header = Header {
            words: u32::try_from(bytes / WORD).ok()?,
            kind: ResponseKind::CALL.0,
            schema: 0,
        };
        let mut message = Vec::with_capacity(bytes.checked_add(WORD)?);
        message.extend_from_slice(&header.encode());
        for field in fields {
            put_u64(&mut message, field);
        }
        arguments.encode(1, &mut message).ok()?;
        Some(message)
    }

    /// Decodes the body of the message.
    pub fn decode(body: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let (number, function) = (reader.u64()?, reader.u64()?);
        let method = Method::from_wire(reader.u64()?);
        let call = Self {
            number,
            function,
            method: method.ok_or_else(|| reader.error("an unknown method"))?,
            state: reader.u64()?,
            arguments: body.slice(reader.position()..),
        };
        ParamsRef::decode(1, &mut reader).map(|_| call)
    }

    /// The arguments.
    pub fn arguments(&self) -> ParamsRef<'_> {
        ParamsRef::decode(1, &mut Reader::new(&self.arguments)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signature(kind: FunctionKind, name: &str, arguments: i32) -> Signature {
        Signature {
            kind,
            name: name.to_owned(),
            arguments,
        }
    }

    #[test]
    fn only_changes_are_sent_and_a_replacement_keeps_its_id() {
        let all = Definitions::default();
        let sum = signature(FunctionKind::Aggregate, "F", 1);
        let order = signature(FunctionKind::Collation, "f", 1);
        assert_eq!(
            all.set(signature(FunctionKind::Scalar, "f", 1), true),
            Ok(0)
        );
        assert_eq!(
            all.set(signature(FunctionKind::Scalar, "f", 2), true),
            Ok(1)
        );
        let seen = all.version();
        assert_eq!(all.set(sum.clone(), true), Ok(0));
        assert_eq!(all.set(order.clone(), false), Ok(2));
        let tuple = all.changes_since(seen).unwrap();
        let expected = vec![(Some(0), sum), (None, order)];
        assert_eq!(changes(tuple.as_ref()), Some(expected));
        assert_eq!(changes(tuple.as_ref().split_at(3).unwrap().0), None);
    }

    #[test]
    fn a_call_is_decoded_whole_or_not_at_all() {
        let mut arguments = Params::new();
        arguments.push_any(ValueRef::Text(b"a\0\xff")).unwrap();
        let message = Call::message(7, (1, Method::Step, 2), arguments.as_ref()).unwrap();
        let body = Bytes::from(message).slice(WORD..);
        let call = Call::decode(&body).unwrap();
        assert_eq!((call.number, call.method, call.state), (7, Method::Step, 2));
        assert_eq!(call.arguments(), arguments.as_ref());
        Call::decode(&body.slice(..body.len() - WORD)).unwrap_err();
    }
}
