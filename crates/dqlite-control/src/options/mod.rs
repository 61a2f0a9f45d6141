//! The options of a node: one table of names, types, ranges and defaults.
//!
//! An option is a row in `table.rs`. The row defines the field of [`NodeConfig`]
//! or [`SupervisorOptions`], the check of its value, whether it can be changed at run time, and
//! its description in `dqlite node --help`, the builder and the manual. `cargo test -p
//! dqlite-control` says which generated documentation is out of date.

mod check;
mod documentation;
mod enums;
mod removed;
mod retention;
mod table;
mod value_type;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::Options;

pub use check::{Complaint, MIN_TOKEN_BYTES, check, check_changes};
pub use documentation::{help_text, markdown_row, markdown_table, python_class};
pub use enums::{InitialState, LogLevel, OnDamage, RestartPolicy, TlsVersion, TraceSql, TwoNode};
pub use removed::{REMOVED, drop_removed, removal};
pub use retention::apply_units;
pub use table::{Id, NodeConfig, SharingOptions, SupervisorOptions, UnixSocket};
pub use value_type::ValueType;

/// The id of a node that creates a cluster without knowing any other node. go-dqlite uses the same
/// id.
pub const BOOTSTRAP_ID: u64 = 0x2dc1_7185_8c31_55be;

/// The longest path of a data directory that libdqlite accepts, in bytes.
pub const MAX_DATA_DIR_BYTES: usize = 894;

/// The definition of one option.
#[derive(Clone, Copy, Debug)]
pub struct OptionSpec {
    /// The name, as Python and the messages spell it.
    pub name: &'static str,
    /// The type and range of the value.
    pub value_type: ValueType,
    /// True if the option can be changed while the node runs.
    pub changes_at_runtime: bool,
    /// A description in one or two sentences.
    pub description: &'static str,
    default: fn() -> Value,
    parse: fn(&Value) -> Result<(), String>,
}

impl OptionSpec {
    /// Returns the default as JSON; `null` means that the node chooses the value.
    pub fn default(&self) -> Value {
        (self.default)()
    }

    /// Returns true if the option has no default. An empty text is not a valid value of any option,
    /// so the table uses it to mark these.
    pub fn is_required(&self) -> bool {
        self.default() == ""
    }

    /// Returns true if the value is a list of paths. Programs match [`ValueType`] exhaustively, so
    /// it has no variant for that.
    pub fn is_path_list(&self) -> bool {
        self.value_type == ValueType::Path && self.default().is_array()
    }

    /// Checks a value, and says what is wrong with it.
    pub fn check(&self, value: &Value) -> Result<(), String> {
        if self.is_path_list() {
            let paths = value.as_array().ok_or("must be a list of paths")?;
            paths.iter().try_for_each(|it| self.value_type.check(it))?;
        } else if self.name == "tls_revoked" {
            value_type::check_revoked_names(value)?;
        } else {
            self.value_type.check(value)?;
        }
        (self.parse)(value)
    }
}

/// Returns the definition of all options, those of the node process first.
pub fn all() -> impl Iterator<Item = &'static OptionSpec> + Clone {
    NodeConfig::OPTIONS.iter().chain(SupervisorOptions::OPTIONS)
}

/// Returns the definition of the option `name`.
pub fn find(name: &str) -> Option<&'static OptionSpec> {
    all().find(|option| option.name == name)
}

/// Returns true if the option has a value. `null` means the default.
pub fn is_given(options: &Options, name: &str) -> bool {
    options.get(name).is_some_and(|value| !value.is_null())
}

fn to_json<T: Serialize>(value: &T) -> Value {
    serde_json::to_value(value).unwrap_or_default()
}

fn parse<T: DeserializeOwned>(value: &Value) -> Result<T, String> {
    serde_json::from_value(value.clone()).map_err(|error| error.to_string())
}

/// Returns the value of an option, unless it is absent or invalid. [`check()`] reports invalid
/// values.
fn read<T: DeserializeOwned>(options: &Options, name: &str) -> Option<T> {
    let value = options.get(name).filter(|value| !value.is_null());
    value.and_then(|value| parse(value).ok())
}
