//! JSON values of `serde_json`.

use dqlite_proto::ValueRef;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::text;
use crate::error::{Error, Result};
use crate::types::from_row::{FromRow, single_columns};
use crate::types::row::Row;
use crate::types::value::{Bound, FromValue, ToParam};

single_columns!(Value);

impl ToParam for Value {
    fn to_param(&self) -> Result<Bound<'_>> {
        Ok(dqlite_proto::Value::Text(self.to_string()).into())
    }
}

impl FromValue for Value {
    const NAME: &'static str = "JSON";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        serde_json::from_str(text(value)?).ok()
    }
}

/// A value that is stored as JSON text. Serde sees the value itself.
///
/// ```
/// use dqlite_client::{FromValue, Json, ToParam};
///
/// let sent = Json(vec![1, 2]);
/// let stored = sent.to_param()?;
/// assert_eq!(Json::from_value(stored.as_ref()), Some(Json(vec![1, 2])));
/// # Ok::<(), dqlite_client::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Json<T>(pub T);

impl<T: Serialize> Serialize for Json<T> {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(to)
    }
}

impl<'de, T: serde::Deserialize<'de>> serde::Deserialize<'de> for Json<T> {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        T::deserialize(from).map(Self)
    }
}

impl<T: Serialize + Sync> ToParam for Json<T> {
    fn to_param(&self) -> Result<Bound<'_>> {
        let text = serde_json::to_string(&self.0)
            .map_err(|error| Error::convert(format!("cannot be written as JSON: {error}")))?;
        Ok(dqlite_proto::Value::Text(text).into())
    }
}

impl<T: DeserializeOwned> FromValue for Json<T> {
    const NAME: &'static str = "JSON value of this type";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        serde_json::from_str(text(value)?).ok().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serde_sees_the_value() {
        assert_eq!(serde_json::to_string(&Json([1, 2])).unwrap(), "[1,2]");
        assert_eq!(serde_json::from_str("[1,2]").ok(), Some(Json([1, 2])));
    }

    #[test]
    fn json_is_stored_as_text() {
        let value = serde_json::json!({ "a": [1, null, "x"] });
        let sent = value.to_param().unwrap();
        assert_eq!(sent.as_ref(), ValueRef::Text(br#"{"a":[1,null,"x"]}"#));
        assert_eq!(Value::from_value(sent.as_ref()), Some(value));
        assert_eq!(Value::from_value(ValueRef::Text(b"{")), None);
    }
}
