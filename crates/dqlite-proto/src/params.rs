//! Parameter tuples. Each value is encoded at once into the bytes that are sent.
//!
//! ```text
//! v0 (schema 0, at most 255)     n u8, n tags u8, zeros to the word, values
//! v1 (schema 1, not class A)     n u32, n tags u8, zeros to the word, values
//! ```
//!
//! Tags and values are stored separately until the tuple is sent, so that the version can be chosen
//! late. Without parameters there is no tuple.

use crate::decode_error::DecodeError;
use crate::encoding::{Reader, padded, put_blob, put_u32};
use crate::value::{ValueRef, tag};
use crate::violation::Violation;

/// The largest number of parameters in version 0.
pub const PARAMS_V0_MAX: usize = 255;
/// The largest number of parameters that any build of SQLite accepts.
pub const PARAMS_MAX: usize = 250_000;

/// A growing tuple. [`clear`](Self::clear) it to reuse its memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params {
    tags: Vec<u8>,
    values: Vec<u8>,
}

impl Params {
    /// A tuple without values.
    pub const fn new() -> Self {
        Self {
            tags: Vec::new(),
            values: Vec::new(),
        }
    }

    /// Appends a value. An error leaves the tuple unchanged.
    #[inline]
    pub fn push(&mut self, value: ValueRef<'_>) -> Result<(), Violation> {
        match value {
            ValueRef::UnixTime(_) => return Err(Violation::UnixTime),
            ValueRef::Text(text) | ValueRef::Iso8601(text) => {
                if text.contains(&0) {
                    return Err(Violation::Nul);
                }
                if std::str::from_utf8(text).is_err() {
                    return Err(Violation::NotUtf8);
                }
            }
            _ => {}
        }
        if self.tags.len() >= PARAMS_MAX {
            let count = self.tags.len().saturating_add(1);
            return Err(Violation::TooManyParameters {
                count,
                max: PARAMS_MAX,
            });
        }
        self.tags.push(value.tag());
        value.encode(&mut self.values);
        Ok(())
    }

    /// Like [`push`](Self::push), but also takes text with NUL and text that is not UTF-8. A
    /// session sends such a tuple only to a server that supports it.
    #[inline]
    pub fn push_any(&mut self, value: ValueRef<'_>) -> Result<(), Violation> {
        match (self.push(value), value) {
            (
                Err(Violation::Nul | Violation::NotUtf8),
                ValueRef::Text(text) | ValueRef::Iso8601(text),
            ) if self.tags.len() < PARAMS_MAX => {
                self.tags.push(tag::SIZED_TEXT);
                put_blob(&mut self.values, text);
                Ok(())
            }
            (pushed, _) => pushed,
        }
    }

    /// Appends the values of another tuple.
    pub fn extend(&mut self, other: &Self) {
        self.tags.extend_from_slice(&other.tags);
        self.values.extend_from_slice(&other.values);
    }

    /// The number of values.
    pub fn len(&self) -> usize {
        self.tags.len()
    }

    /// The size of its values in bytes.
    pub fn values_size(&self) -> usize {
        self.values.len()
    }

    /// Returns true if it has no values.
    pub fn is_empty(&self) -> bool {
        self.tags.is_empty()
    }

    /// Removes all values and keeps the memory.
    pub fn clear(&mut self) {
        self.tags.clear();
        self.values.clear();
    }

    /// Borrows the tuple for a request.
    pub fn as_ref(&self) -> ParamsRef<'_> {
        ParamsRef {
            tags: &self.tags,
            values: &self.values,
        }
    }
}

impl<'v> TryFrom<&'v [ValueRef<'v>]> for Params {
    type Error = Violation;

    fn try_from(values: &'v [ValueRef<'v>]) -> Result<Self, Violation> {
        let mut params = Self::new();
        values.iter().try_for_each(|value| params.push(*value))?;
        Ok(params)
    }
}

/// A borrowed tuple of a request that is sent or was decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ParamsRef<'a> {
    tags: &'a [u8],
    values: &'a [u8],
}

impl<'a> ParamsRef<'a> {
    /// The tuple without values.
    pub const NONE: ParamsRef<'static> = ParamsRef {
        tags: &[],
        values: &[],
    };

    /// The number of values.
    pub const fn len(&self) -> usize {
        self.tags.len()
    }

    /// Returns true if it has no values.
    pub const fn is_empty(&self) -> bool {
        self.tags.is_empty()
    }

    /// The values in order.
    pub fn values(&self) -> impl Iterator<Item = ValueRef<'a>> + use<'a> {
        let mut reader = Reader::new(self.values);
        self.tags
            .iter()
            .map_while(move |tag| ValueRef::decode(*tag, &mut reader).ok())
    }

    /// Returns an error if it has text that only our nodes take.
    pub(crate) fn check_standard(&self) -> Result<(), Violation> {
        if !self.tags.contains(&tag::SIZED_TEXT) {
            return Ok(());
        }
        let mut standard = Params::new();
        self.values().try_for_each(|value| standard.push(value))
    }

    /// Splits the tuple after its first `count` values; `None` if it has fewer.
    pub fn split_at(&self, count: usize) -> Option<(Self, Self)> {
        let (tags, other_tags) = self.tags.split_at_checked(count)?;
        let mut reader = Reader::new(self.values);
        for tag in tags {
            ValueRef::decode(*tag, &mut reader).ok()?;
        }
        let (values, other_values) = self.values.split_at_checked(reader.position())?;
        let rest = Self {
            tags: other_tags,
            values: other_values,
        };
        Some((Self { tags, values }, rest))
    }

    /// The encoded size in bytes.
    pub fn size(&self, schema: u8) -> usize {
        if self.is_empty() {
            return 0;
        }
        let count = if schema == 0 { 1_usize } else { 4 };
        padded(count.saturating_add(self.tags.len())).saturating_add(self.values.len())
    }

    /// Appends the encoded tuple. Without values it appends nothing.
    #[inline]
    pub(crate) fn encode(&self, schema: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        let count = self.tags.len();
        if count == 0 {
            return Ok(());
        }
        let end = out
            .len()
            .saturating_add(self.size(schema))
            .saturating_sub(self.values.len());
        if schema == 0 {
            let Ok(count) = u8::try_from(count) else {
                return Err(Violation::TooManyParameters {
                    count,
                    max: PARAMS_V0_MAX,
                });
            };
            out.push(count);
        } else {
            let Some(count) = u32::try_from(count).ok().filter(|_| count <= PARAMS_MAX) else {
                return Err(Violation::TooManyParameters {
                    count,
                    max: PARAMS_MAX,
                });
            };
            put_u32(out, count);
        }
        out.extend_from_slice(self.tags);
        out.resize(end, 0);
        out.extend_from_slice(self.values);
        Ok(())
    }

    /// Decodes the tuple at the end of a request. It must use all remaining bytes.
    pub fn decode(schema: u8, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        if reader.is_empty() {
            return Ok(Self::NONE);
        }
        let start = reader.rest();
        let (count, size) = if schema == 0 {
            let count = start.first().copied().unwrap_or_default();
            (usize::from(count), 1_usize)
        } else {
            let count = Reader::new(start).u32()?;
            (usize::try_from(count).unwrap_or(usize::MAX), 4)
        };
        if count > PARAMS_MAX {
            return Err(reader.error("more parameters than any statement can have"));
        }
        let header = reader.raw(padded(size.saturating_add(count)))?;
        let tags = header
            .get(size..)
            .and_then(|tags| tags.get(..count))
            .unwrap_or_default();
        let values = reader.rest();
        for tag in tags {
            if *tag == tag::UNIX_TIME {
                return Err(reader.error("a Unix time as parameter"));
            }
            ValueRef::decode(*tag, reader)?;
        }
        reader.finish()?;
        Ok(Self { tags, values })
    }
}

impl<'a> From<&'a Params> for ParamsRef<'a> {
    fn from(params: &'a Params) -> Self {
        params.as_ref()
    }
}
