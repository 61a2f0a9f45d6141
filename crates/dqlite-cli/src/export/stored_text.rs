//! Reads a text that a query has cast to a blob, in order to get past its first NUL.

use std::borrow::Cow;

use encoding_rs::{UTF_16BE, UTF_16LE};

/// The query for the encoding of such a blob, which is that of the database.
pub(super) const ENCODING: &str = "PRAGMA encoding";

/// The text in UTF-8. A database in UTF-8 can have invalid bytes, and they stay as they are.
pub(super) fn to_utf8<'a>(blob: &'a [u8], encoding: &str) -> Cow<'a, [u8]> {
    let encoding = match encoding {
        "UTF-16le" => UTF_16LE,
        "UTF-16be" => UTF_16BE,
        _ => return Cow::Borrowed(blob),
    };
    let (text, _) = encoding.decode_without_bom_handling(blob);
    Cow::Owned(text.into_owned().into_bytes())
}
