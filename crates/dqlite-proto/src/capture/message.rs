//! The name and the fields of a captured message. The text of a capture and Python's `dqlite.wire`
//! both show these. The fields of requests come from the table of messages.

use super::CaptureItem;
use crate::function::{Call, Method};
use crate::message::{FieldValue, Request, Response, ResponseKind};
use crate::{Code, File, NodeInfo, RowsFrame};

/// One item of a capture.
#[derive(Debug)]
pub struct Message<'a> {
    /// The offset in the capture, in bytes.
    pub at: usize,
    pub(crate) item: CaptureItem<'a>,
}

/// The value of a field of any message.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    /// A type that requests have, too.
    Field(FieldValue<'a>),
    /// A field of a request that has its default value.
    Default(FieldValue<'a>),
    /// A field that this schema of the message lacks.
    Absent,
    /// A row id.
    Signed(i64),
    /// A result code.
    Code(Code),
    /// What a CALL asks for.
    Method(Method),
    /// The members.
    Nodes(&'a [NodeInfo]),
    /// The ids and addresses of the members.
    Addresses(&'a [(u64, String)]),
    /// The files of a database.
    Files(&'a [File]),
    /// Columns and rows, which are not checked yet.
    Rows(&'a RowsFrame),
}

type Fields<'a> = Vec<(&'static str, Part<'a>)>;

impl Message<'_> {
    /// The name and the schema. The name is empty if the header is incomplete or invalid.
    pub fn name(&self) -> (String, u8) {
        match &self.item {
            CaptureItem::Handshake(_) => ("HANDSHAKE".to_owned(), 0),
            CaptureItem::Request(header, it) => (it.kind().to_string(), header.schema),
            CaptureItem::Reply(header, it) => (it.kind().to_string(), header.schema),
            CaptureItem::LogPosition(_) => (ResponseKind::LOG_POSITION.to_string(), 0),
            CaptureItem::Call(_) => (ResponseKind::CALL.to_string(), 0),
            CaptureItem::SessionState(_) => (ResponseKind::SESSION_STATE.to_string(), 0),
            CaptureItem::Malformed { name, header, .. } => (name.clone(), header.schema),
            CaptureItem::Cut { message, .. } => message.clone().unwrap_or_default(),
            CaptureItem::Stopped(_) => (String::new(), 0),
        }
    }

    /// The reason why the message cannot be decoded.
    pub fn error(&self) -> Option<String> {
        Some(match &self.item {
            CaptureItem::Malformed { error, .. } => error.clone(),
            CaptureItem::Cut { bytes, whole, .. } => {
                format!("cut off: {bytes} of {whole} bytes")
            }
            CaptureItem::Stopped(error) => error.to_string(),
            _ => return None,
        })
    }

    /// The fields in order, with their names; none after an [`error`](Self::error).
    pub fn fields(&self) -> Fields<'_> {
        match &self.item {
            CaptureItem::Handshake(version) => vec![number("version", *version)],
            CaptureItem::Request(_, request) => of_request(request),
            CaptureItem::Reply(_, response) => of_reply(response),
            CaptureItem::LogPosition(it) => it.fields().map(|(name, n)| number(name, n)).into(),
            CaptureItem::Call(call) => of_call(call),
            CaptureItem::SessionState(it) => it.fields().map(|(name, n)| number(name, n)).into(),
            CaptureItem::Malformed { .. } | CaptureItem::Cut { .. } | CaptureItem::Stopped(_) => {
                Vec::new()
            }
        }
    }
}

fn of_request<'a>(request: &Request<'a>) -> Fields<'a> {
    let part = |is_default| {
        if is_default {
            Part::Default
        } else {
            Part::Field
        }
    };
    let fields = request.fields().into_iter();
    fields
        .map(|field| (field.name, part(field.is_default)(field.value)))
        .collect()
}

fn of_reply(response: &Response) -> Fields<'_> {
    let text = |name, text| (name, Part::Field(FieldValue::Text(text)));
    match *response {
        Response::Failure(ref it) => {
            vec![("code", Part::Code(it.code)), text("message", &it.message)]
        }
        Response::Server { id, ref address } => vec![number("id", id), text("address", address)],
        Response::ServerLegacy { ref address } => vec![text("address", address)],
        Response::Welcome {
            heartbeat_timeout_ms,
        } => vec![number("heartbeat_timeout_ms", heartbeat_timeout_ms)],
        Response::Servers(ref nodes) => vec![("nodes", Part::Nodes(nodes))],
        Response::Addresses(ref nodes) => vec![("nodes", Part::Addresses(nodes))],
        Response::Db { id } => vec![number("id", id.into())],
        Response::Stmt { id, params, tail } => {
            let tail = tail.map_or(("tail", Part::Absent), |tail| number("tail", tail));
            vec![number("id", id.into()), number("params", params), tail]
        }
        Response::Result {
            last_insert_id,
            rows_affected,
        } => vec![
            ("last_insert_id", Part::Signed(last_insert_id)),
            number("rows_affected", rows_affected),
        ],
        Response::Rows(ref frame) => vec![("rows", Part::Rows(frame))],
        Response::Empty => Vec::new(),
        Response::Files(ref files) => vec![("files", Part::Files(files))],
        Response::Metadata(ref it) => vec![
            number("failure_domain", it.failure_domain),
            number("weight", it.weight),
        ],
    }
}

fn of_call(call: &Call) -> Fields<'_> {
    let arguments = FieldValue::Params(call.arguments());
    vec![
        number("call", call.number),
        number("function", call.function),
        ("method", Part::Method(call.method)),
        number("state", call.state),
        ("arguments", Part::Field(arguments)),
    ]
}

const fn number(name: &'static str, number: u64) -> (&'static str, Part<'static>) {
    (name, Part::Field(FieldValue::Number(number)))
}
