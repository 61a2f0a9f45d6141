//! UUIDs: a blob of 16 bytes, or text in the two forms that ask for it.

use dqlite_client::proto::Value;
use uuid::Uuid;
use uuid::fmt::{Hyphenated, Simple};

classes! {
    Uuid: Blob | Text;
    Hyphenated: Text;
    Simple: Text;
}

encode! {
    Uuid => |it| Value::Blob(it.as_bytes().into());
    Hyphenated, Simple => |it| Value::Text(it.to_string());
}

decode! {
    Uuid => |it| Self::from_slice(it.bytes()?)?;
    Hyphenated, Simple => |it| Uuid::parse_str(it.text()?)?.into();
}
