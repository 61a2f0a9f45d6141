//! The names of locks. Keys that SQLite calls equal must get the same name. PURE.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use dqlite_store::rusqlite::types::ValueRef;

/// SQLite's own collations. Nobody knows which texts any other one calls equal.
#[derive(Clone, Copy, Debug)]
pub(super) enum Collation {
    Binary,
    NoCase,
    Rtrim,
}

impl Collation {
    pub(super) fn named(name: &str) -> Option<Self> {
        let mut all = [Self::Binary, Self::NoCase, Self::Rtrim].into_iter();
        all.find(|it| it.name().eq_ignore_ascii_case(name))
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Binary => "BINARY",
            Self::NoCase => "NOCASE",
            Self::Rtrim => "RTRIM",
        }
    }

    fn hash(self, mut text: &[u8], hasher: &mut DefaultHasher) {
        match self {
            Self::Binary => text.hash(hasher),
            // SQLite compares the lengths, and the bytes only up to a NUL.
            Self::NoCase => {
                text.len().hash(hasher);
                for byte in text.iter().take_while(|it| **it != 0) {
                    byte.to_ascii_lowercase().hash(hasher);
                }
            }
            Self::Rtrim => {
                while let Some(shorter) = text.strip_suffix(b" ") {
                    text = shorter;
                }
                text.hash(hasher);
            }
        }
    }
}

/// The name of a key of this table or index. `None` if the key has a NULL, and so equals no other.
pub(super) fn of_key<'v>(
    owner: &str,
    values: impl IntoIterator<Item = (ValueRef<'v>, Collation)>,
) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    owner.hash(&mut hasher);

    for (value, collation) in values {
        match value {
            ValueRef::Null => return None,
            ValueRef::Integer(number) => ('i', number).hash(&mut hasher),
            // 1.0 equals 1.
            #[expect(clippy::cast_possible_truncation, reason = "equal hashes do no harm")]
            ValueRef::Real(number) if number.fract() == 0.0 => {
                ('i', number as i64).hash(&mut hasher);
            }
            ValueRef::Real(number) => ('r', number.to_bits()).hash(&mut hasher),
            ValueRef::Blob(bytes) => ('b', bytes).hash(&mut hasher),
            ValueRef::Text(text) => collation.hash(text, &mut hasher),
        }
    }
    Some(hasher.finish())
}

/// The name of a rowid that is not the primary key of its table.
pub(super) fn of_rowid(table: &str, rowid: i64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (table, "rowid", rowid).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use dqlite_store::rusqlite::Connection;

    use super::*;

    #[test]
    fn values_have_the_same_name_exactly_if_sqlite_calls_them_equal() {
        let values = [
            ValueRef::Integer(0),
            ValueRef::Real(-0.0),
            ValueRef::Integer(1),
            ValueRef::Real(1.0),
            ValueRef::Real(1.5),
            ValueRef::Real(f64::INFINITY),
            ValueRef::Text(b"1"),
            ValueRef::Text(b"a"),
            ValueRef::Text(b"A"),
            ValueRef::Text(b"a  "),
            ValueRef::Text(b"a\t"),
            ValueRef::Text(b"a\0x"),
            ValueRef::Text(b"A\0y"),
            ValueRef::Text("ä".as_bytes()),
            ValueRef::Text("Ä".as_bytes()),
            ValueRef::Blob(b"a"),
        ];

        let sqlite = Connection::open_in_memory().unwrap();
        for collation in [Collation::Binary, Collation::NoCase, Collation::Rtrim] {
            let sql = format!("SELECT ? = ? COLLATE {}", collation.name());
            let name = |value| of_key("t", [(value, collation)]).unwrap();
            for (one, other) in values.iter().flat_map(|a| values.map(|b| (*a, b))) {
                let is_equal: bool = sqlite
                    .query_row(&sql, (one, other), |it| it.get(0))
                    .unwrap();
                assert_eq!(
                    name(one) == name(other),
                    is_equal,
                    "{one:?} {other:?} {sql}"
                );
            }
        }
    }
}
