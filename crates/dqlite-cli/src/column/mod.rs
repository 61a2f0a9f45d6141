//! What the declared type of a column promises about its values.
//!
//! SQLite stores anything in any column, but programs trust the type: SQLAlchemy reads the text
//! `f` in a `BOOLEAN` column as true. So an import converts a value or refuses it, and an export
//! marks the values that an import must leave alone.

pub(crate) mod declared;
mod times;

use std::fmt::LowerExp;
use std::ops::Range;

use dqlite_proto::ValueRef;
use rusqlite::types::Value;

/// Seconds or milliseconds since 1970. A smaller number may be a day of a spreadsheet or a Julian
/// day, and a larger one `20240102030405`.
const UNIX_TIMES: Range<f64> = 1e8..1e13;
/// Django reads this many digits of a decimal, also of one that SQLite has stored as an integer.
const DJANGO_DIGITS: usize = 15;
/// How Django declares the columns whose values it spells in a way of its own.
const DJANGO_TYPES: [&str; 7] = [
    "date",
    "DATE_CHAR",
    "datetime",
    "DATETIME_CHAR",
    "time",
    "decimal",
    "char(32)",
];

/// Why a value does not fit, and what to do. It continues a sentence about the value.
pub(crate) type Reason = &'static str;

pub(crate) const TOO_MANY_DIGITS: Reason =
    "has more digits than the column keeps. Round it, or use a TEXT column";
const NO_UUID: Reason = "is no UUID";

/// A declared type that programs know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ColumnType {
    pub(crate) kind: Kind,
    creator: Creator,
}

/// What a column is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Boolean,
    Integer,
    Real,
    Decimal,
    Blob,
    Date,
    Time,
    DateTime,
    /// `DATETIME_CHAR`, in which the dialect `dqlite://` of SQLAlchemy stores the offset, too.
    DateTimeChar,
    Uuid,
    /// Django and SQLAlchemy store UUIDs in `char(32)`, and others store hashes and codes there.
    Char32,
}

/// The program that has created a table. Each has its own spelling of times and UUIDs, and its
/// queries compare them as text: `09:30:00` of Django is not `09:30:00.000000` of SQLAlchemy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Creator {
    Django,
    SqlAlchemy,
    Other,
}

impl Creator {
    /// Reads the layout of a `CREATE TABLE`. SQLite records nothing else about its origin.
    fn of(sql: &str) -> Self {
        let has_quoted_names = sql.starts_with("CREATE TABLE \"") && sql.contains("\" (\"");
        let has_djangos_key =
            sql.contains(" NOT NULL PRIMARY KEY") || sql.contains(", PRIMARY KEY (\"");

        if has_quoted_names && has_djangos_key {
            Self::Django
        } else if sql.contains(" (\n\t") && sql.contains(", \n\t") {
            Self::SqlAlchemy
        } else {
            Self::Other
        }
    }

    /// peewee has the layout of Django, but it writes `DATETIME` and keeps the offset there.
    fn of_column(self, declared: &str) -> Self {
        if self == Self::Django && !DJANGO_TYPES.contains(&declared) {
            return Self::Other;
        }
        self
    }
}

impl Kind {
    /// Returns `None` for text, and for names that promise nothing.
    fn of(declared: &str) -> Option<Self> {
        let declared = declared.to_ascii_uppercase();
        if declared.replace(' ', "") == "CHAR(32)" {
            return Some(Self::Char32);
        }

        // Whole words count: SQLite itself takes POINT and INTERVAL for INT.
        Some(match declared.split([' ', '(']).next()? {
            "BOOL" | "BOOLEAN" => Self::Boolean,
            "INT" | "INTEGER" | "TINYINT" | "SMALLINT" | "MEDIUMINT" | "BIGINT" | "INT2"
            | "INT4" | "INT8" | "UNSIGNED" | "SERIAL" | "BIGSERIAL" => Self::Integer,
            "REAL" | "FLOAT" | "FLOAT4" | "FLOAT8" | "DOUBLE" => Self::Real,
            "DECIMAL" | "NUMERIC" => Self::Decimal,
            "BLOB" => Self::Blob,
            "DATE" | "DATE_CHAR" => Self::Date,
            "TIME" => Self::Time,
            "DATETIME" | "TIMESTAMP" | "TIMESTAMPTZ" => Self::DateTime,
            "DATETIME_CHAR" | "TIMESTAMP_CHAR" => Self::DateTimeChar,
            "UUID" => Self::Uuid,
            _ => return None,
        })
    }

    pub(crate) const fn is_number(self) -> bool {
        matches!(self, Self::Integer | Self::Real | Self::Decimal)
    }
}

impl ColumnType {
    /// The type of a column of a query, whose table is not known. A decimal is taken for Django's,
    /// or the import into such a table would refuse the 0.30000000000000004 that it has held.
    pub(crate) const fn of_query(kind: Kind) -> Self {
        let creator = match kind {
            Kind::Decimal => Creator::Django,
            _ => Creator::Other,
        };
        Self { kind, creator }
    }

    /// The value of a text, in the spelling of this column. Numbers and blobs have the notation of
    /// their file, so the caller reads those; a text that remains does not fit.
    pub(crate) fn convert(self, text: &str) -> Result<Value, Reason> {
        let (text, creator) = (text.trim(), self.creator);
        match self.kind {
            Kind::Boolean => boolean(text).map(Value::from),
            Kind::Integer | Kind::Real | Kind::Decimal => {
                Err("is no number. Write a number without a unit, or no value for NULL")
            }
            Kind::Blob => Err("is no blob. Write hexadecimal digits, or base64 in JSON"),
            Kind::Date | Kind::DateTime if creator == Creator::Other && is_unix_time(text) => {
                Ok(number(text))
            }
            Kind::Date => times::date(text).map(Value::Text),
            Kind::Time => times::time(text, creator).map(Value::Text),
            Kind::DateTime | Kind::DateTimeChar => {
                let has_offsets = match creator {
                    Creator::Django => false,
                    Creator::SqlAlchemy => self.kind == Kind::DateTimeChar,
                    Creator::Other => true,
                };
                times::date_time(text, creator, has_offsets).map(Value::Text)
            }
            Kind::Uuid | Kind::Char32 => self.uuid(text).map(Value::Text),
        }
    }

    /// Refuses a float that a column for numbers would not give back.
    pub(crate) fn check_real(self, number: f64) -> Result<(), Reason> {
        match self.kind {
            Kind::Integer | Kind::Decimal if number.is_infinite() => {
                Err("is infinite, which only a REAL column holds")
            }
            Kind::Integer if number.fract() != 0.0 => Err("is no whole number"),
            // Beyond this, a float stands for several whole numbers.
            Kind::Integer if number.abs() > 2f64.powi(53) => Err(TOO_MANY_DIGITS),
            _ => self.check_digits(number),
        }
    }

    /// Refuses a number that the program of this column would read rounded.
    pub(crate) fn check_digits(self, number: impl LowerExp) -> Result<(), Reason> {
        let is_rounded = self.kind == Kind::Decimal && self.creator == Creator::Django;
        if is_rounded && digits(number) > DJANGO_DIGITS {
            return Err(TOO_MANY_DIGITS);
        }
        Ok(())
    }

    /// Returns true if an import may convert or refuse this stored value.
    pub(crate) fn needs_mark(self, value: ValueRef<'_>) -> bool {
        let (text, stored) = match value {
            ValueRef::Null | ValueRef::Blob(_) => return false,
            ValueRef::Text(text) if !self.is_certain() => {
                return str::from_utf8(text).is_ok_and(is_hyphenated_uuid);
            }
            ValueRef::Text(text) | ValueRef::Iso8601(text) => {
                let text = String::from_utf8_lossy(text).into_owned();
                (text.clone(), Value::Text(text))
            }
            ValueRef::Float(number) if self.kind.is_number() => {
                return self.check_real(number).is_err();
            }
            ValueRef::Float(number) => (number.to_string(), Value::Real(number)),
            ValueRef::Integer(number) if self.kind.is_number() => {
                return self.check_digits(number).is_err();
            }
            ValueRef::Integer(number) | ValueRef::UnixTime(number) => {
                (number.to_string(), Value::Integer(number))
            }
            ValueRef::Boolean(number) => {
                let number = number.cast_signed();
                (number.to_string(), Value::Integer(number))
            }
        };
        self.convert(&text) != Ok(stored)
    }

    fn uuid(self, text: &str) -> Result<String, Reason> {
        let digits = uuid_digits(text).ok_or(NO_UUID)?;
        let spelled = match (self.kind, self.creator) {
            // Nobody has told us how this column spells them.
            (Kind::Uuid, Creator::Other) => text.to_owned(),
            // These digits may be a hash.
            (Kind::Char32, Creator::SqlAlchemy | Creator::Other) if text.len() == 32 => {
                text.to_owned()
            }
            _ => digits,
        };

        if self.kind == Kind::Uuid && spelled.parse::<f64>().is_ok() {
            return Err("would become a number in this column. Declare the column CHAR(32)");
        }
        Ok(spelled)
    }

    /// Returns false if the column may as well hold other text.
    pub(crate) fn is_certain(self) -> bool {
        self.kind != Kind::Char32 || self.creator == Creator::Django
    }
}

/// Returns true for a UUID with its four hyphens.
fn is_hyphenated_uuid(text: &str) -> bool {
    text.len() != 32 && uuid_digits(text).is_some()
}

/// The 32 digits of a UUID, in lower case.
pub(crate) fn uuid_digits(text: &str) -> Option<String> {
    let has_groups = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    let digits = text.replace('-', "");
    let is_hexadecimal = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_hexadecimal && (has_groups || text.len() == 32)).then(|| digits.to_ascii_lowercase())
}

/// The spellings of PostgreSQL and of spreadsheets, and the floats of pandas.
fn boolean(text: &str) -> Result<bool, Reason> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "1.0" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "0.0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err("is no boolean. Write true or false, or no value for NULL"),
    }
}

fn is_unix_time(text: &str) -> bool {
    let seconds = text.parse::<f64>();
    seconds.is_ok_and(|seconds| UNIX_TIMES.contains(&seconds.abs()))
}

/// The value of a number as Rust reads it; NULL for another text.
pub(crate) fn number(text: &str) -> Value {
    match text.parse() {
        Ok(number) => Value::Integer(number),
        Err(_) => text.parse().map_or(Value::Null, Value::Real),
    }
}

/// Counts the significant digits.
fn digits(number: impl LowerExp) -> usize {
    let scientific = format!("{number:e}");
    let mantissa = scientific.bytes().take_while(|byte| *byte != b'e');
    mantissa.filter(u8::is_ascii_digit).count()
}
