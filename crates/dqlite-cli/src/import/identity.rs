//! The id under which an import stores its position. No I/O.
//!
//! | file | id |
//! |---|---|
//! | SQLite | its SHA-256 |
//! | text | `SHA-256 TextOptions { format: None, table: Some("t"), ... }` |
//! | text, for an existing table | the same, and ` appended` |
//!
//! The id has `table: None` without `--table`. Stored positions have this form, so it must not
//! change. The tables of a position are stored beside it, as its marks.

use std::collections::BTreeSet;

use super::text::options::TextOptions;

const APPENDED: &str = " appended";

/// The id of a position in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredId(pub(crate) String);

/// What a run imports.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    id: StoredId,
    /// The table for the rows of a CSV or JSON file.
    table: Option<String>,
    /// The tables that get the rows.
    tables: Vec<String>,
    /// The name and statement of all objects of a dump or an SQLite file.
    definitions: BTreeSet<(String, String)>,
    /// The id with or without `--table`, whichever `id` is not, if both mean the same table.
    alias: Option<StoredId>,
}

impl StoredId {
    pub(crate) fn appends(&self) -> bool {
        self.0.ends_with(APPENDED)
    }

    fn digest(&self) -> &str {
        self.0.split(' ').next().unwrap_or_default()
    }
}

impl Identity {
    /// The identity of an SQLite file. `objects` has the type, name and statement of each object.
    pub(super) fn of_database(digest: String, objects: &[[String; 3]]) -> Self {
        let tables = objects.iter().filter(|[kind, ..]| kind == "table");
        Self {
            id: StoredId(digest),
            table: None,
            tables: tables.map(|[_, name, _]| name.clone()).collect(),
            definitions: objects
                .iter()
                .map(|[_, name, sql]| (name.clone(), sql.clone()))
                .collect(),
            alias: None,
        }
    }

    pub(super) fn of_dump(digest: &str, options: &TextOptions, objects: &[[String; 3]]) -> Self {
        Self::of_database(text_id(digest, options), objects)
    }

    /// The identity of a file whose rows go into `table`. `default` is the table without `--table`.
    pub(super) fn of_rows(digest: &str, options: &TextOptions, table: &str, default: &str) -> Self {
        let mut other = options.clone();
        other.table = options.table.is_none().then(|| table.to_owned());
        let has_alias = table.eq_ignore_ascii_case(default);
        Self {
            id: StoredId(text_id(digest, options)),
            table: Some(table.to_owned()),
            tables: vec![table.to_owned()],
            definitions: BTreeSet::new(),
            alias: has_alias.then(|| StoredId(text_id(digest, &other))),
        }
    }

    /// Marks that the rows are added to an existing table.
    pub(super) fn append(&mut self) {
        self.id.0.push_str(APPENDED);
        if let Some(alias) = &mut self.alias {
            alias.0.push_str(APPENDED);
        }
    }

    pub(crate) fn id(&self) -> &str {
        &self.id.0
    }

    pub(crate) fn alias(&self) -> Option<&str> {
        self.alias.as_ref().map(|alias| alias.0.as_str())
    }

    pub(crate) fn tables(&self) -> &[String] {
        &self.tables
    }

    pub(crate) const fn definitions(&self) -> &BTreeSet<(String, String)> {
        &self.definitions
    }

    pub(crate) fn table(&self) -> Option<&str> {
        self.table.as_deref()
    }

    /// Returns true for the id of the same file with the same options.
    pub(crate) fn is(&self, stored: &StoredId) -> bool {
        self.id == *stored || self.alias.as_ref() == Some(stored)
    }

    pub(crate) fn has_file_of(&self, stored: &StoredId) -> bool {
        self.id.digest() == stored.digest()
    }
}

/// The id of a text file. Stored ids lack the last two options, so they appear only if given.
fn text_id(digest: &str, options: &TextOptions) -> String {
    let mut id = format!("{digest} {options:?}");
    for absent in [", time_zone: None }", ", keep_formulas: false }"] {
        if let Some(start) = id.strip_suffix(absent) {
            id = format!("{start} }}");
        }
    }
    id
}
