//! Encodes replies from Python values.

use dqlite_proto::encoding::WORD;
use dqlite_proto::function::{Call, Method};
use dqlite_proto::session_state::{Counters, HAS_TEMPORARY_ROWS, Leadership, SessionState};
use dqlite_proto::{
    Code, Columns, Failure, File, LogPosition, Metadata, NodeInfo, Params, Response, ResponseKind,
    Role, RowsFrame,
};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

use super::fields::{Field as _, Fields, items};
use super::values::Cell;

/// Returns the bytes of a reply; `None` if no reply has this name.
pub(super) fn encode(name: &str, fields: &mut Fields<'_, '_>) -> PyResult<Option<Vec<u8>>> {
    let kinds = (0..=u8::MAX).map(ResponseKind);
    let Some(kind) = kinds.into_iter().find(|kind| kind.name() == Some(name)) else {
        return Ok(None);
    };

    let response = match kind {
        ResponseKind::FAILURE => failure(fields)?,
        ResponseKind::SERVER if fields.has("id")? => Response::Server {
            id: fields.take("id", None)?,
            address: fields.take("address", None)?,
        },
        ResponseKind::SERVER => Response::ServerLegacy {
            address: fields.take("address", None)?,
        },
        ResponseKind::WELCOME => Response::Welcome {
            heartbeat_timeout_ms: fields.take("heartbeat_timeout_ms", None)?,
        },
        ResponseKind::SERVERS => servers(fields)?,
        ResponseKind::DB => Response::Db {
            id: fields.take("id", Some(0))?,
        },
        ResponseKind::STMT => Response::Stmt {
            id: fields.take("id", None)?,
            params: fields.take("params", None)?,
            tail: fields.take("tail", Some(None))?,
        },
        ResponseKind::RESULT => Response::Result {
            last_insert_id: fields.take("last_insert_id", None)?,
            rows_affected: fields.take::<u32>("rows_affected", None)?.into(),
        },
        ResponseKind::ROWS => rows(fields)?,
        ResponseKind::EMPTY => Response::Empty,
        ResponseKind::FILES => files(fields)?,
        ResponseKind::METADATA => Response::Metadata(Metadata {
            failure_domain: fields.take("failure_domain", None)?,
            weight: fields.take("weight", None)?,
        }),
        ResponseKind::LOG_POSITION => return Ok(Some(log_position(fields)?.to_message())),
        ResponseKind::SESSION_STATE => return session_state(fields).map(Some),
        ResponseKind::CALL => return call(fields).map(Some),
        _ => return Ok(None),
    };

    fields.finish()?;
    let mut bytes = Vec::new();
    response.encode(&mut bytes);
    Ok(Some(bytes))
}

fn log_position(fields: &mut Fields<'_, '_>) -> PyResult<LogPosition> {
    let position = LogPosition {
        index: fields.take("index", None)?,
        age_ms: fields.take("age_ms", None)?,
        term: fields.take("term", None)?,
        log_end: fields.take("log_end", None)?,
    };
    fields.finish()?;
    Ok(position)
}

fn session_state(fields: &mut Fields<'_, '_>) -> PyResult<Vec<u8>> {
    let words = [
        fields.take("present", None)?,
        fields.take("last_insert_id", None)?,
        fields.take("changes", None)?,
        fields.take("total_changes", None)?,
    ];
    let counters = Counters::from_words(words);
    let state = SessionState {
        leadership: Leadership {
            cluster: fields.take("cluster", None)?,
            term: fields.take("term", None)?,
            process: fields.take("process", None)?,
        },
        session: fields.take("session", None)?,
        request: fields.take("request", None)?,
        position: fields.take("position", None)?,
        temporary_objects: fields.take("temporary_objects", None)?,
        has_temporary_rows: words[0] & HAS_TEMPORARY_ROWS != 0,
        counters: counters.ok_or_else(|| fields.path("present").refuse("its lowest bit is 0"))?,
    };
    fields.finish()?;

    let mut bytes = Vec::new();
    state.encode(&mut bytes);
    Ok(bytes)
}

fn call(fields: &mut Fields<'_, '_>) -> PyResult<Vec<u8>> {
    let (number, function) = (fields.take("call", None)?, fields.take("function", None)?);
    let method = Method::from_wire(fields.take("method", Some(0))?);
    let method = method.ok_or_else(|| fields.path("method").refuse("no method has this number"))?;
    let callee = (function, method, fields.take("state", Some(0))?);
    let arguments = fields.take("arguments", Some(Params::new()))?;
    fields.finish()?;
    let message = Call::message(number, callee, arguments.as_ref());
    message.ok_or_else(|| fields.path("arguments").refuse("they are too large"))
}

/// Creates a failure from its code or name. If both are passed, they must agree.
fn failure(fields: &mut Fields<'_, '_>) -> PyResult<Response> {
    let name: Option<String> = fields.take("name", Some(None))?;
    let named = match &name {
        None => None,
        Some(name) => {
            let known = Code::NAMED.iter().find(|code| code.name() == Some(name));
            let unknown = || {
                let reason = format!("no result code is named {name:?}");
                fields.path("name").refuse(&reason)
            };
            Some(known.ok_or_else(unknown)?.0)
        }
    };

    let code = fields.take("code", named)?;
    if named.is_some_and(|named| named != code) {
        let reason = format!("the result code {code} has another name");
        return Err(fields.path("name").refuse(&reason));
    }
    if code > Code::MAX {
        let reason = format!("{code} is not between 0 and {}", Code::MAX);
        return Err(fields.path("code").refuse(&reason));
    }

    Ok(Response::Failure(Failure {
        code: Code(code),
        message: fields.take("message", None)?,
    }))
}

/// Creates a list of nodes. All of them are `(id, address, role)`, or all are `(id, address)`.
fn servers(fields: &mut Fields<'_, '_>) -> PyResult<Response> {
    let given = fields.list("nodes")?;
    let (mut nodes, mut addresses) = (Vec::new(), Vec::new());
    for (index, node) in given.iter().enumerate() {
        let path = fields.path("nodes").at(index);
        match items(node, path)?.as_slice() {
            [id, address, role] if addresses.is_empty() => nodes.push(NodeInfo {
                id: u64::read(id, path)?,
                address: String::read(address, path)?,
                role: Role::read(role, path)?,
            }),
            [id, address] if nodes.is_empty() => {
                addresses.push((u64::read(id, path)?, String::read(address, path)?));
            }
            _ => {
                let needed = "(id, address, role), or (id, address) for all nodes,";
                return Err(path.wrong(needed, node));
            }
        }
    }

    Ok(if addresses.is_empty() {
        Response::Servers(nodes)
    } else {
        Response::Addresses(addresses)
    })
}

fn rows(fields: &mut Fields<'_, '_>) -> PyResult<Response> {
    let mut columns = Vec::new();
    for (index, name) in fields.list("columns")?.iter().enumerate() {
        columns.push(String::read(name, fields.path("columns").at(index))?);
    }

    let mut cells = Vec::new();
    for (index, row) in fields.list("rows")?.iter().enumerate() {
        let path = fields.path("rows").at(index);
        let row = items(row, path)?;
        if columns.is_empty() || row.len() != columns.len() {
            let reason = format!("{} values for {} columns", row.len(), columns.len());
            return Err(path.refuse(&reason));
        }
        let row = row.iter().enumerate();
        let row = row.map(|(column, value)| Cell::read(value, path.at(column)));
        cells.push(row.collect::<PyResult<Vec<_>>>()?);
    }

    let done = fields.take("done", Some(true))?;
    if cells.is_empty() && !done {
        let reason = "only the last part of a result can be without rows";
        return Err(fields.path("rows").refuse(reason));
    }

    let rows: Vec<_> = cells
        .iter()
        .map(|row| row.iter().map(Cell::value).collect())
        .collect();
    let frame = RowsFrame::build(Columns::new(&columns).into(), &rows, done);
    Ok(Response::Rows(frame))
}

/// Creates a list of files from `(name, content)`. The protocol has no padding, because servers
/// send whole pages.
fn files(fields: &mut Fields<'_, '_>) -> PyResult<Response> {
    let mut files = Vec::new();
    for (index, file) in fields.list("files")?.iter().enumerate() {
        let path = fields.path("files").at(index);
        let pair = items(file, path)?;
        let [name, content] = pair.as_slice() else {
            return Err(path.wrong("(name, content)", file));
        };
        let Ok(bytes) = content.extract::<PyBackedBytes>() else {
            return Err(path.wrong("bytes", content));
        };
        if !bytes.len().is_multiple_of(WORD) {
            let reason = format!("{} bytes are not whole words of {WORD}", bytes.len());
            return Err(path.refuse(&reason));
        }
        files.push(File {
            name: String::read(name, path)?,
            content: dqlite_proto::Bytes::from_owner(bytes),
        });
    }
    Ok(Response::Files(files))
}
