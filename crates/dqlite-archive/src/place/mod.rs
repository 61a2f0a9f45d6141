//! Where the files of an archive are.

mod folder;
mod s3;

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::{Error, Result};

pub use self::s3::variables::{VariableKind, Variables};

/// Stores files by names such as `recent/1`.
pub(crate) trait Place: Display + Send + Sync {
    /// The name by which a leader tells archives apart. If it ends with `#` and 16 hexadecimal
    /// digits, these distinguish places that operators know by the same name.
    fn name(&self) -> String {
        self.to_string()
    }

    /// Where the credentials come from, if the place needs any.
    fn credentials(&self) -> Option<&str> {
        None
    }

    /// Creates a file, completely and durably or not at all. Returns false if it exists.
    fn create(&self, name: &str, file: Bytes) -> Result<bool>;

    /// Returns false if two simultaneous creations of one file can both succeed.
    fn creates_atomically(&self) -> bool {
        true
    }

    /// Returns `None` if the file does not exist.
    fn get(&self, name: &str) -> Result<Option<Bytes>>;

    /// The names within a directory, in any order. Those up to `after` may be left out.
    fn list(&self, directory: &str, after: &str) -> Result<Vec<String>>;

    /// Succeeds if the file does not exist.
    fn delete(&self, name: &str) -> Result<Deletion>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Deletion {
    Done,
    /// The policy of a bucket keeps the file.
    Forbidden,
}

pub(crate) fn open(place: &str) -> Result<Arc<dyn Place>> {
    match place.strip_prefix("s3://") {
        Some(rest) => Ok(Arc::new(s3::Bucket::open(rest)?)),
        None if is_url(place) || place.is_empty() => Err(Error::Settings(
            "the place of an archive is a folder or s3://BUCKET/PREFIX".to_owned(),
        )),
        None => Ok(Arc::new(folder::Folder::new(place.into()))),
    }
}

pub(crate) fn variables(place: &str, variable: &dyn Fn(&str) -> Option<String>) -> Variables {
    match place.strip_prefix("s3://") {
        Some(rest) => s3::variables::of_bucket(rest, variable),
        None => Variables::default(),
    }
}

pub(crate) fn is_url(place: &str) -> bool {
    place.contains("://")
}

fn failed(verb: &str, place: &dyn Place, name: &str, reason: impl Display) -> Error {
    Error::Place(format!("cannot {verb} {place}/{name}: {reason}"))
}
