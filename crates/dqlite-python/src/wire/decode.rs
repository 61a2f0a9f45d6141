//! The fields of a captured message as Python values.

use dqlite_proto::capture::{Message, Part};
use dqlite_proto::message::FieldValue;
use dqlite_proto::{RowsFrame, ValueRef};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyTuple};

use super::values;

/// Writes the fields into a dict. Returns the error of a malformed message.
pub(super) fn fields(message: &Message<'_>, dict: &Bound<'_, PyDict>) -> PyResult<Option<String>> {
    let py = dict.py();
    for (name, part) in message.fields() {
        match part {
            Part::Field(value) | Part::Default(value) => match value {
                FieldValue::Number(number) => dict.set_item(name, number),
                FieldValue::Statement(id) => dict.set_item(name, id),
                FieldValue::Text(text) => dict.set_item(name, text),
                FieldValue::Role(role) => dict.set_item(name, role.name()),
                FieldValue::Params(params) => dict.set_item(name, objects(py, params.values())?),
            },
            Part::Absent => dict.set_item(name, py.None()),
            Part::Signed(number) => dict.set_item(name, number),
            Part::Code(code) => {
                dict.set_item(name, code.0)?;
                dict.set_item("name", code.name())
            }
            Part::Method(method) => dict.set_item(name, method as u64),
            Part::Nodes(nodes) => {
                let nodes = nodes.iter().map(|it| (it.id, &it.address, it.role.name()));
                dict.set_item(name, PyList::new(py, nodes)?)
            }
            Part::Addresses(nodes) => dict.set_item(name, nodes),
            Part::Files(files) => {
                let files = files.iter().map(|file| (&file.name, &*file.content));
                dict.set_item(name, PyList::new(py, files)?)
            }
            Part::Rows(frame) => return rows(frame, dict),
        }?;
    }
    Ok(message.error())
}

/// Writes the rows up to the first malformed row, and returns the error of that row.
fn rows(frame: &RowsFrame, dict: &Bound<'_, PyDict>) -> PyResult<Option<String>> {
    let (py, rows) = (dict.py(), PyList::empty(dict.py()));
    dict.set_item("columns", frame.columns().names())?;
    dict.set_item("rows", &rows)?;
    dict.set_item("done", frame.is_done())?;
    let (mut cursor, mut row) = (frame.rows(), Vec::new());
    loop {
        match cursor.next_into(&mut row) {
            Ok(true) => rows.append(PyTuple::new(py, objects(py, row.drain(..))?)?)?,
            end => return Ok(end.err().map(|error| error.to_string())),
        }
    }
}

fn objects<'v>(
    py: Python<'_>,
    all: impl Iterator<Item = ValueRef<'v>>,
) -> PyResult<Vec<Bound<'_, PyAny>>> {
    all.map(|value| values::show(py, value)).collect()
}
