//! The table that the rows of a text file become.

use std::collections::{HashMap, HashSet};

use rusqlite::params_from_iter;
use rusqlite::types::Value;

use super::column_types::{Column, TypeGuess};
use super::loaded::{Appended, LoadedTable, staging_table};
use super::options::{BadRows, TextOptions};
use super::rejected::Misfits;
use super::rows::{Cell, RowFile};
use super::target::{self, ShownType, TargetColumn};
use super::verify;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit, counted};
use crate::column::Reason;
use crate::file::database::Database;
use crate::file::input::Input;
use crate::file::schema::quoted;

/// The choice of types, the load and the comparison each read the file.
const PASSES: u64 = 3;
/// The beginning of a value that a message quotes.
const QUOTED_CHARS: usize = 60;

/// Loads a file into a temporary database.
pub(super) struct Loader<'a> {
    pub(super) database: &'a Database,
    pub(super) input: &'a Input,
    pub(super) name: String,
    /// The columns of the table in the cluster; none if it is new.
    pub(super) existing: &'a [TargetColumn],
    pub(super) shown_types: &'a [ShownType],
    pub(super) options: &'a TextOptions,
}

impl Loader<'_> {
    pub(super) fn load(&self, file: &impl RowFile, progress: &mut Progress) -> Result<LoadedTable> {
        let names = unique_names(file.header());
        let targets = match self.existing {
            [] => Vec::new(),
            all if self.options.no_header || !file.has_header() => {
                target::by_position(&self.name, all, names.len())?
            }
            all => target::by_name(&self.name, all, &names)?,
        };
        let is_generated = |at: &usize| targets.get(*at).is_some_and(|target| target.is_generated);
        let (generated, stored): (Vec<usize>, _) = (0..names.len()).partition(is_generated);
        for at in generated {
            progress.note(&format!(
                "the column {} is generated, not imported",
                names[at]
            ));
        }
        progress.begin("reading", Unit::Bytes, self.input.bytes * PASSES);
        self.database.execute("BEGIN")?;
        let (columns, unescaped) = self.choose_types(file, &targets, progress)?;
        for (name, column) in names.iter().zip(&columns) {
            if let Some(note) = &column.note {
                progress.note(&format!("the column {name} {note}"));
            }
        }
        let appended = (!targets.is_empty()).then(|| Appended {
            staging: staging_table(&self.name),
            table: self.name.clone(),
            columns: stored.iter().map(|at| targets[*at].clone()).collect(),
            skips: self.options.on_bad_row == BadRows::Skip,
            misfits: 0,
        });
        let mut loaded = LoadedTable {
            skipped: 0,
            unescaped,
            keeps_formulas: self.options.keep_formulas,
            names,
            stored,
            appended,
        };

        let mut misfits = Misfits::new(self.database, loaded.names.len(), self.options)?;
        let select = self.fill(file, &loaded, &columns, &mut misfits, progress)?;
        for note in misfits.judge().context(self.input)? {
            progress.note(&format!("{}: {note}", self.input));
        }
        loaded.skipped = misfits.lines.len() as u64;
        if let Some(appended) = &mut loaded.appended {
            appended.misfits = loaded.skipped;
        }

        self.verify(file, &loaded, &columns, &select, &misfits.lines, progress)?;
        self.database.execute("COMMIT")?;
        Ok(loaded)
    }

    /// Decides how the columns are stored. Also returns the number of removed apostrophes.
    fn choose_types(
        &self,
        file: &impl RowFile,
        targets: &[&TargetColumn],
        progress: &mut Progress,
    ) -> Result<(Vec<Column>, u64)> {
        let width = file.header().len();
        let guess = |at| TypeGuess::new(targets.get(at).copied());
        let mut guesses: Vec<TypeGuess> = (0..width).map(guess).collect();
        for (guess, target) in guesses.iter_mut().zip(targets) {
            if let Some(shown) = self.shown_types.iter().find(|it| it.name == target.name) {
                guess.set_type(shown.column_type);
            }
        }

        let mut unescaped = file.unescaped_names() as u64;
        let notes = file.read(progress, &mut |row| {
            if !row.fits {
                return Ok(());
            }
            for (guess, cell) in guesses.iter_mut().zip(row.cells) {
                guess.see(row.line, *cell);
                unescaped += u64::from(matches!(cell, Cell::Escaped(_)));
            }
            Ok(())
        })?;
        for note in notes {
            progress.note(&format!("{}: {note}", self.input));
        }
        let columns = TypeGuess::settle(&guesses, file.separator(), self.options.decimal);
        Ok((columns.context(self.input)?, unescaped))
    }

    /// Creates the table and inserts the rows that fit. Returns the query that reads them again.
    fn fill(
        &self,
        file: &impl RowFile,
        loaded: &LoadedTable,
        columns: &[Column],
        misfits: &mut Misfits<'_>,
        progress: &mut Progress,
    ) -> Result<String> {
        let (table, names): (_, Vec<String>) = match &loaded.appended {
            Some(to) => (
                &to.staging,
                (0..to.columns.len()).map(|at| format!("c{at}")).collect(),
            ),
            None => (
                &self.name,
                loaded.names.iter().map(|name| quoted(name)).collect(),
            ),
        };
        let table = quoted(table);
        let has_lines = loaded.appended.is_some();
        let line = has_lines.then(|| "line INTEGER PRIMARY KEY".to_owned());
        let typed = names.iter().zip(&loaded.stored);
        let typed = typed.map(|(name, at)| format!("{name} {}", columns[*at].type_name));
        let typed: Vec<String> = line.into_iter().chain(typed).collect();
        self.database
            .execute(&format!("CREATE TABLE {table} ({})", typed.join(", ")))?;
        let marks = vec!["?"; typed.len()].join(", ");
        let mut insert = self
            .database
            .prepare(&format!("INSERT INTO {table} VALUES ({marks})"))?;

        let targets = loaded.appended.as_ref().map_or(&[][..], |to| &to.columns);
        let mut values = Vec::new();
        file.read(progress, &mut |row| {
            if !row.fits {
                return misfits.add_length(row);
            }

            values.clear();
            values.extend(has_lines.then_some(Value::Integer(row.line)));
            for (stored, at) in loaded.stored.iter().enumerate() {
                let cell = row.cells[*at];
                match columns[*at].value(cell, self.options.time_zone.as_ref()) {
                    Ok(value) => values.push(value),
                    // Only the columns of an existing table refuse a value.
                    Err(reason) => {
                        return misfits.add_value(row, &describe(&targets[stored], cell, reason));
                    }
                }
            }
            insert.execute(params_from_iter(&values))?;
            Ok(())
        })?;
        Ok(format!("SELECT {} FROM {table}", names.join(", ")))
    }

    /// A value may only change because of the type that the user has declared.
    fn verify(
        &self,
        file: &impl RowFile,
        loaded: &LoadedTable,
        columns: &[Column],
        select: &str,
        left_out: &[i64],
        progress: &mut Progress,
    ) -> Result<()> {
        let stored: Vec<_> = loaded
            .stored
            .iter()
            .map(|at| (*at, &columns[*at]))
            .collect();
        let changes = verify::changes(file, self.database, select, &stored, left_out, progress)?;
        for (at, changes) in loaded.stored.iter().zip(changes) {
            let Some(changes) = changes else { continue };
            let (name, count) = (&loaded.names[*at], counted(changes.count, "value"));
            let text = format!(
                "the type of the column {name} changes {count}: {}",
                changes.first
            );
            if loaded.appended.is_none() {
                let advice = "Nothing was imported. Create the table with a TEXT column first";
                return Err(Failure::damaged(format!(
                    "{}: {text}. {advice}",
                    self.input
                )));
            }
            progress.note(&text);
        }
        Ok(())
    }
}

/// Says which value does not fit which column.
fn describe(target: &TargetColumn, cell: Cell<'_>, reason: Reason) -> String {
    let TargetColumn {
        name, type_name, ..
    } = target;
    let text = cell.text().unwrap_or_default();
    let start: String = text.chars().take(QUOTED_CHARS).collect();
    format!("column {name} ({type_name}): {start:?} {reason}")
}

/// Names for all columns, each once.
fn unique_names(header: &[String]) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    let mut taken = HashSet::new();
    let mut last_numbers: HashMap<String, usize> = HashMap::new();
    for (at, name) in header.iter().enumerate() {
        let base = if name.is_empty() {
            format!("column{}", at + 1)
        } else {
            name.clone()
        };
        let number = last_numbers.entry(base.to_ascii_lowercase()).or_insert(1);
        let mut name = base.clone();
        while !taken.insert(name.to_ascii_lowercase()) {
            *number += 1;
            name = format!("{base}_{number}");
        }
        names.push(name);
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_get_unique_names() {
        let header = ["id", "", "ID", "id_2"].map(str::to_owned);
        assert_eq!(unique_names(&header), ["id", "column2", "ID_2", "id_2_2"]);
    }

    #[test]
    fn many_equal_names_are_numbered_in_one_pass() {
        let names = unique_names(&vec!["a".to_owned(); 50_000]);
        assert_eq!(names[49_999], "a_50000");
    }
}
