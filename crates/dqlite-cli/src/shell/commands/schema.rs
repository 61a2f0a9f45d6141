//! Commands about tables, indexes and query plans.

use dqlite_client::Row;

use super::super::Shell;
use super::cluster::ask;
use super::{Call, Flow};
use crate::cli::databases::SCHEMA_VERSION;
use crate::cli::failure::{Failure, Result};
use crate::cli::terminal_text::{escaped_line, width};
use crate::format::{quoted_name, quoted_text};

/// Tables of SQLite and of this project. They are listed only if their name is given.
const INTERNAL: &str = "name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
                        AND name NOT LIKE '\\_dqlite\\_%' ESCAPE '\\'";

pub(super) fn tables(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let names = names(
        shell,
        "type IN ('table', 'view')",
        "name",
        call.at_most_one()?,
    )?;
    list(shell, &names)
}

pub(super) fn indexes(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let names = names(shell, "type = 'index'", "tbl_name", call.at_most_one()?)?;
    list(shell, &names)
}

fn names(
    shell: &mut Shell,
    kind: &str,
    column: &str,
    pattern: Option<&str>,
) -> Result<Vec<String>> {
    let filter = filter(column, pattern);
    let sql = format!("SELECT name FROM sqlite_master WHERE {kind} AND {filter} ORDER BY name");
    let rows = query_schema(shell, &sql)?;
    let names = rows
        .iter()
        .map(|row| row.get(0))
        .collect::<Result<_, _>>()?;
    Ok(names)
}

/// Runs a query about the schema. If it finds nothing, the name of the database may be wrong.
fn query_schema(shell: &mut Shell, sql: &str) -> Result<Vec<Row>> {
    let rows = shell.session.query(sql)?;
    if rows.is_empty() {
        require_existing(shell)?;
    }
    Ok(rows)
}

/// Fails if the open database does not exist. The shell opens such a one so that statements can
/// create it, but a command that prints its content must not pass it off as empty.
pub(super) fn require_existing(shell: &mut Shell) -> Result<()> {
    let schema_version = match shell.session.query(SCHEMA_VERSION)?.first() {
        Some(row) => row.get(0)?,
        None => 0,
    };
    ask(shell, |admin| admin.require_database(schema_version))
}

/// The condition for the objects with a name.
fn filter(column: &str, pattern: Option<&str>) -> String {
    pattern.map_or_else(
        || INTERNAL.to_owned(),
        |pattern| format!("{column} LIKE {}", quoted_text(pattern)),
    )
}

/// Prints a name per line, or several on a terminal.
pub(super) fn list(shell: &mut Shell, names: &[String]) -> Result<Flow> {
    let columns = shell.output.terminal().map(|size| size.columns);
    let longest = names
        .iter()
        .map(|name| width(name))
        .max()
        .unwrap_or_default()
        + 2;
    let per_line = columns.map_or(1, |columns| (columns / longest).max(1));
    let mut text = String::new();
    for line in names.chunks(per_line) {
        for (at, name) in line.iter().enumerate() {
            text.push_str(&escaped_line(name));
            if at + 1 < line.len() {
                text.extend(std::iter::repeat_n(' ', longest - width(name)));
            }
        }
        text.push('\n');
    }
    shell.print(&text)?;
    Ok(Flow::Continue)
}

pub(super) fn schema(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let name = match call.without(&["indent", "nosys"])[..] {
        [] => None,
        [name] => Some(name),
        _ => return Err(call.usage()),
    };
    let filter = filter("tbl_name", name);
    let sql = format!(
        "SELECT sql FROM sqlite_master WHERE sql IS NOT NULL AND {filter} \
         ORDER BY tbl_name, type DESC, name"
    );
    let mut text = String::new();
    for row in query_schema(shell, &sql)? {
        text.push_str(&row.get::<String>(0)?);
        text.push_str(";\n");
    }
    if let (true, Some(name)) = (text.is_empty(), name) {
        return Err(Failure::failed(format!("no table {name}")));
    }
    shell.print(&text)?;
    Ok(Flow::Continue)
}

pub(super) fn columns(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let table = call.one()?;
    let sql = format!(
        "SELECT name, type, \"notnull\", dflt_value AS \"default\", pk FROM pragma_table_info({})",
        quoted_text(table)
    );
    if query_schema(shell, &sql)?.is_empty() {
        return Err(Failure::failed(format!("no table {}", quoted_name(table))));
    }
    shell.run_sql(&sql)?;
    Ok(Flow::Continue)
}

pub(super) fn explain(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    match call.rest {
        "" => return Err(call.usage()),
        // In `sqlite3`, these choose the layout of EXPLAIN.
        "on" | "off" | "auto" => {}
        sql => {
            let plan = plan(shell, sql)?;
            shell.print(&plan)?;
        }
    }
    Ok(Flow::Continue)
}

/// The query plan of a statement, as a tree.
pub(in crate::shell) fn plan(shell: &mut Shell, sql: &str) -> Result<String> {
    let sql = format!("EXPLAIN QUERY PLAN {sql}");
    let mut steps = Vec::new();
    shell
        .session
        .run(&sql, &shell.settings.parameters, &mut |row| {
            steps.push(Step {
                id: row.get(0)?,
                parent: row.get(1)?,
                text: row.get(3)?,
            });
            Ok(())
        })?;
    let mut text = "QUERY PLAN\n".to_owned();
    draw(&steps, 0, "", &mut text);
    Ok(text)
}

/// A step of a query plan.
struct Step {
    id: i64,
    parent: i64,
    text: String,
}

/// Draws the steps below `parent` as a tree, as `sqlite3` does.
fn draw(steps: &[Step], parent: i64, indent: &str, text: &mut String) {
    let mut children = steps.iter().filter(|step| step.parent == parent).peekable();
    while let Some(step) = children.next() {
        let (branch, below) = match children.peek() {
            Some(_) => ("|--", "|  "),
            None => ("`--", "   "),
        };
        text.push_str(indent);
        text.push_str(branch);
        text.push_str(&step.text);
        text.push('\n');
        // A step that names itself as its parent would have no end.
        if step.id != parent {
            draw(steps, step.id, &format!("{indent}{below}"), text);
        }
    }
}
