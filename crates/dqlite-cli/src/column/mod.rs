//! What the declared type of a column promises about its values.
//!
//! SQLite stores anything in any column, but programs trust the type: SQLAlchemy reads the text
//! `f` in a `BOOLEAN` column as true. So an import converts a value or refuses it, and an export
//! marks the values that an import must leave alone.

pub(crate) mod declared;
pub(crate) mod numbers;
mod times;

use std::fmt::LowerExp;
use std::ops::Range;

use dqlite_proto::ValueRef;
use jiff::tz::TimeZone;
use rusqlite::types::Value;

use self::numbers::Decimal;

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
    program: Program,
    /// False if the times of the column belong to one zone, which the database does not record.
    keeps_offsets: bool,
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
    Uuid,
    /// Django and SQLAlchemy store UUIDs in `char(32)`, and others store hashes and codes there.
    Char32,
    /// It takes numbers and texts, so only a mark keeps the text `1,5` from becoming a number.
    Any,
}

/// The program that reads a column. Each has its own spelling of times and UUIDs, and its queries
/// compare them as text: `09:30:00` of Django is not `09:30:00.000000` of SQLAlchemy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Django,
    SqlAlchemy,
    Other,
}

/// The programs that record their migrations in a database.
#[derive(Clone, Copy, Debug)]
struct Migrations {
    of_django: bool,
    of_alembic: bool,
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
            "BLOB" | "TINYBLOB" | "MEDIUMBLOB" | "LONGBLOB" | "BYTEA" | "BINARY" | "VARBINARY" => {
                Self::Blob
            }
            "DATE" | "DATE_CHAR" => Self::Date,
            "TIME" => Self::Time,
            "DATETIME" | "TIMESTAMP" | "TIMESTAMPTZ" | "DATETIME_CHAR" | "TIMESTAMP_CHAR" => {
                Self::DateTime
            }
            "UUID" => Self::Uuid,
            _ => return None,
        })
    }

    pub(crate) const fn is_number(self) -> bool {
        matches!(self, Self::Integer | Self::Real | Self::Decimal)
    }
}

impl ColumnType {
    const ANY: Self = Self::plain(Kind::Any);

    /// The type of a column whose program is not known.
    const fn plain(kind: Kind) -> Self {
        Self {
            kind,
            program: Program::Other,
            keeps_offsets: true,
        }
    }

    /// Returns `None` for text, and for names that promise nothing.
    fn of(declared: &str, migrations: Migrations) -> Option<Self> {
        let kind = Kind::of(declared)?;
        // Beside Django, only the dialect `dqlite://` declares these. It stores offsets, too.
        let is_of_dialect = matches!(declared, "DATETIME_CHAR" | "TIMESTAMP_CHAR");
        // Only our backend for Django declares the first one.
        let is_of_django = declared == "datetime_char"
            || (migrations.of_django && DJANGO_TYPES.contains(&declared));

        let (program, keeps_offsets) = if is_of_django {
            (Program::Django, false)
        } else if migrations.of_alembic || is_of_dialect {
            (Program::SqlAlchemy, is_of_dialect)
        } else {
            (Program::Other, true)
        };
        Some(Self {
            kind,
            program,
            keeps_offsets,
        })
    }

    /// Returns true if the rows of the column can tell more than its declaration.
    pub(crate) fn depends_on_rows(self) -> bool {
        let has_times = matches!(self.kind, Kind::Time | Kind::DateTime);
        !self.is_certain() || has_times && self.program == Program::Other
    }

    /// The type of a column that has these texts; `None` if it is for any text.
    pub(crate) fn shown_by(mut self, texts: &[String]) -> Option<Self> {
        // SQLite does not enforce the length, so a program may keep UUIDs with their hyphens.
        if self.kind == Kind::Char32 {
            return texts.iter().all(|text| text.len() == 32).then_some(self);
        }

        if !texts.is_empty() && texts.iter().all(|text| times::lacks_offset(text)) {
            self.keeps_offsets = false;
            if times::have_sqlalchemys_zeros(texts) {
                self.program = Program::SqlAlchemy;
            }
        }
        Some(self)
    }

    /// The value of a text, in the spelling of this column. Numbers and blobs have the notation of
    /// their file, so the caller reads those; a text that remains does not fit. `zone` is that of
    /// the column's times, if the user has named it.
    pub(crate) fn convert(self, written: &str, zone: Option<&TimeZone>) -> Result<Value, Reason> {
        let (text, program) = (written.trim(), self.program);
        match self.kind {
            Kind::Boolean => boolean(text).map(Value::from),
            Kind::Integer | Kind::Real | Kind::Decimal => {
                Err("is no number. Write a number without a unit, or no value for NULL")
            }
            Kind::Blob => Err("is no blob. Write hexadecimal digits, or base64 in JSON"),
            Kind::Date | Kind::DateTime if program == Program::Other && is_unix_time(text) => {
                Ok(number(text))
            }
            Kind::Date => times::date(text).map(Value::Text),
            Kind::Time => times::time(text, program).map(Value::Text),
            Kind::DateTime => times::date_time(text, self, zone).map(Value::Text),
            Kind::Uuid | Kind::Char32 => self.uuid(text).map(Value::Text),
            Kind::Any => Ok(Value::Text(written.to_owned())),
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
        let is_rounded = self.kind == Kind::Decimal && self.program == Program::Django;
        if is_rounded && digits(number) > DJANGO_DIGITS {
            return Err(TOO_MANY_DIGITS);
        }
        Ok(())
    }

    /// Returns true if an import may convert or refuse this stored value.
    pub(crate) fn needs_mark(self, value: ValueRef<'_>) -> bool {
        let (text, stored) = match value {
            ValueRef::Null | ValueRef::Blob(_) => return false,
            ValueRef::Text(text) if self.kind == Kind::Any => {
                return str::from_utf8(text).is_ok_and(may_be_number);
            }
            _ if self.kind == Kind::Any => return false,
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
        self.convert(&text, None) != Ok(stored)
    }

    /// The same for such a column in any database, from which an export may come.
    pub(crate) fn may_have_mark(self, value: ValueRef<'_>) -> bool {
        let programs = [Program::Django, Program::SqlAlchemy, Program::Other];
        let is_marked_for = |program| {
            let other = Self {
                kind: self.kind,
                program,
                keeps_offsets: program == Program::Other,
            };
            other.needs_mark(value)
        };
        programs.into_iter().any(is_marked_for)
    }

    fn uuid(self, text: &str) -> Result<String, Reason> {
        let digits = uuid_digits(text).ok_or(NO_UUID)?;
        let spelled = match (self.kind, self.program) {
            // Nobody has told us how this column spells them.
            (Kind::Uuid, Program::Other) => text.to_owned(),
            // These digits may be a hash.
            (Kind::Char32, Program::SqlAlchemy | Program::Other) if text.len() == 32 => {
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
        self.kind != Kind::Char32 || self.program == Program::Django
    }
}

/// Returns true for a UUID with its four hyphens.
pub(crate) fn is_hyphenated_uuid(text: &str) -> bool {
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

/// Returns true if some file means a number by this text.
fn may_be_number(text: &str) -> bool {
    let is_number = |decimal| numbers::read(text, decimal).is_some();
    text.parse::<f64>().is_ok() || is_number(Decimal::Point) || is_number(Decimal::Comma)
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
