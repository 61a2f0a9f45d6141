//! What the user can change with dot commands.

use super::output::Size;
use super::parameters::Parameters;
use crate::format::{Delimiters, Mode, Style};

/// The settings of a shell.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent switches")]
pub(crate) struct Settings {
    pub(crate) mode: Mode,
    /// `None` for the default of the mode.
    pub(crate) headers: Option<bool>,
    /// `None` for the default: `NULL` in tables on a terminal, else nothing.
    pub(crate) null: Option<String>,
    /// The table of INSERT statements.
    pub(crate) table: String,
    /// The widths of columns; 0 and missing ones follow from the content.
    pub(crate) widths: Vec<usize>,
    pub(crate) delimiters: Delimiters,
    /// Prints each statement and command before it runs.
    pub(crate) has_echo: bool,
    /// Prints the query plan before each statement.
    pub(crate) has_plans: bool,
    /// Prints the time of each statement.
    pub(crate) has_timer: bool,
    /// Prints the number of rows.
    pub(crate) has_counts: bool,
    /// Continues after errors in scripts.
    pub(crate) keeps_going: bool,
    pub(crate) parameters: Parameters,
}

impl Settings {
    pub(crate) fn new(mode: Mode, is_interactive: bool) -> Self {
        Self {
            mode,
            headers: None,
            null: None,
            table: String::new(),
            widths: Vec::new(),
            delimiters: Delimiters::default(),
            has_echo: false,
            has_plans: false,
            has_timer: is_interactive,
            has_counts: is_interactive,
            keeps_going: false,
            parameters: Parameters::new(),
        }
    }

    /// The format of results.
    pub(crate) fn style(&self, terminal: Option<Size>) -> Style {
        let is_table = matches!(
            self.mode,
            Mode::Table | Mode::Box | Mode::Column | Mode::Line
        );
        let null = if is_table && terminal.is_some() {
            "NULL"
        } else {
            ""
        };
        Style {
            mode: self.mode,
            headers: self.headers,
            null: self.null.clone().unwrap_or_else(|| null.to_owned()),
            table: if self.table.is_empty() {
                "table".to_owned()
            } else {
                self.table.clone()
            },
            width: terminal.map(|size| size.columns),
            widths: self.widths.clone(),
            delimiters: self.delimiters.clone(),
        }
    }
}
