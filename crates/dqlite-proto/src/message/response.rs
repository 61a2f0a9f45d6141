//! Replies: decoding for clients, encoding for servers.

use std::sync::Arc;

use bytes::Bytes;

use super::reply_matching;
use crate::decode_error::DecodeError;
use crate::encoding::{self, Reader, WORD};
use crate::framing::{FrameError, Header, Limits};
use crate::membership::{File, Metadata, NodeInfo, Role};
use crate::message::ResponseKind;
use crate::message::protocol_error::ProtocolError;
use crate::outcome::Failure;
use crate::rows::{Columns, RowsError, RowsFrame};

/// A reply of the standard protocol. Our nodes also send a [`LogPosition`](crate::LogPosition).
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants say what their fields are")]
pub enum Response {
    /// The server reports a failure.
    Failure(Failure),
    /// The id and address of the leader; 0 and `""` if it is unknown or the server is no voter.
    Server { id: u64, address: String },
    /// The same after the legacy handshake.
    ServerLegacy { address: String },
    /// The reply to CLIENT. No server enforces the timeout.
    Welcome { heartbeat_timeout_ms: u64 },
    /// The members.
    Servers(Vec<NodeInfo>),
    /// The members without their roles: ids and addresses.
    Addresses(Vec<(u64, String)>),
    /// A database is open; its id is always 0.
    Db { id: u32 },
    /// A statement was prepared: its id, its number of parameters, and the offset of its end in the
    /// text, if that was requested and the server supports it.
    Stmt {
        id: u32,
        params: u64,
        tail: Option<u64>,
    },
    /// A statement was executed. The numbers belong to the *connection*: a statement that sets none
    /// leaves those of an earlier one.
    Result {
        last_insert_id: i64,
        rows_affected: u64,
    },
    /// One message of a result.
    Rows(RowsFrame),
    /// Success without a result.
    Empty,
    /// The files of a database.
    Files(Vec<File>),
    /// The reply to DESCRIBE.
    Metadata(Metadata),
}

/// The facts about a request that are needed to decode its reply.
#[derive(Clone, Copy, Debug)]
pub struct DecodeContext<'a> {
    /// The connection began with the legacy handshake.
    pub legacy: bool,
    /// CLUSTER requested the roles.
    pub roles: bool,
    /// The columns of the earlier messages of the same result.
    pub first: Option<&'a Arc<Columns>>,
    /// Columns seen before, reused if the bytes are the same.
    pub known: Option<&'a Arc<Columns>>,
    /// The limits for the reply.
    pub limits: &'a Limits,
}

impl<'a> DecodeContext<'a> {
    /// The context of an ordinary request.
    pub const fn new(limits: &'a Limits) -> Self {
        Self {
            legacy: false,
            roles: true,
            first: None,
            known: None,
            limits,
        }
    }
}

impl Response {
    /// The type number.
    pub const fn kind(&self) -> ResponseKind {
        match self {
            Self::Failure(_) => ResponseKind::FAILURE,
            Self::Server { .. } | Self::ServerLegacy { .. } => ResponseKind::SERVER,
            Self::Welcome { .. } => ResponseKind::WELCOME,
            Self::Servers(_) | Self::Addresses(_) => ResponseKind::SERVERS,
            Self::Db { .. } => ResponseKind::DB,
            Self::Stmt { .. } => ResponseKind::STMT,
            Self::Result { .. } => ResponseKind::RESULT,
            Self::Rows(_) => ResponseKind::ROWS,
            Self::Empty => ResponseKind::EMPTY,
            Self::Files(_) => ResponseKind::FILES,
            Self::Metadata(_) => ResponseKind::METADATA,
        }
    }

    /// Decodes a complete reply.
    ///
    /// Additional words after fixed fields are ignored, so that newer servers may append some.
    /// Other bodies must be used completely. The bytes of rows and files are shared, not copied.
    pub fn decode(
        header: Header,
        body: &Bytes,
        asked: &DecodeContext<'_>,
    ) -> Result<Self, ProtocolError> {
        let kind = ResponseKind(header.kind);
        let is_standard = kind.0 < ResponseKind::LOG_POSITION.0;
        if header.schema > u8::from(kind == ResponseKind::STMT) || !is_standard {
            return Err(FrameError::Unknown {
                kind: header.kind,
                schema: header.schema,
            }
            .into());
        }
        let malformed = |error| ProtocolError::Malformed { kind, error };
        if kind == ResponseKind::ROWS {
            return match RowsFrame::decode(body, asked.first, asked.known) {
                Ok(frame) => Ok(Self::Rows(frame)),
                Err(RowsError::EmptyPart) => Err(ProtocolError::EmptyPart),
                Err(RowsError::Malformed(error)) => Err(malformed(error)),
            };
        }
        Self::decode_other(header, body, asked).map_err(malformed)
    }

    fn decode_other(
        header: Header,
        body: &Bytes,
        asked: &DecodeContext<'_>,
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let limits = asked.limits;
        Ok(match ResponseKind(header.kind) {
            ResponseKind::FAILURE => {
                Self::Failure(reply_matching::failure(body, limits.failure_text_max)?)
            }
            ResponseKind::SERVER if asked.legacy => Self::ServerLegacy {
                address: address(&mut reader, limits)?,
            },
            ResponseKind::SERVER => Self::Server {
                id: reader.u64()?,
                address: address(&mut reader, limits)?,
            },
            ResponseKind::WELCOME => Self::Welcome {
                heartbeat_timeout_ms: reader.u64()?,
            },
            ResponseKind::SERVERS => servers(reader, asked)?,
            ResponseKind::DB => {
                let id = reader.u32()?;
                reader.u32()?;
                Self::Db { id }
            }
            ResponseKind::STMT => {
                reader.u32()?;
                let (id, params) = (reader.u32()?, reader.u64()?);
                let tail = if header.schema == 0 {
                    None
                } else {
                    Some(reader.u64()?)
                };
                Self::Stmt { id, params, tail }
            }
            ResponseKind::RESULT => Self::Result {
                last_insert_id: reader.i64()?,
                // A 32-bit counter, sign-extended by some servers.
                rows_affected: reader.u64()? & 0xffff_ffff,
            },
            ResponseKind::EMPTY => {
                reader.u64()?;
                Self::Empty
            }
            ResponseKind::FILES => files(reader, body)?,
            _ => Self::Metadata(Metadata {
                failure_domain: reader.u64()?,
                weight: reader.u64()?,
            }),
        })
    }

    /// Appends the whole message.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let schema = u8::from(matches!(self, Self::Stmt { tail: Some(_), .. }));
        out.extend_from_slice(&[0; WORD]);
        self.encode_body(out);
        let bytes = out.len().saturating_sub(start).saturating_sub(WORD);
        let words = u32::try_from(bytes >> 3).unwrap_or(u32::MAX);
        let header = Header {
            words,
            kind: self.kind().0,
            schema,
        };
        if let Some(place) = out.get_mut(start..).and_then(<[u8]>::first_chunk_mut) {
            *place = header.encode();
        }
    }

    fn encode_body(&self, out: &mut Vec<u8>) {
        match self {
            Self::Failure(failure) => reply_matching::put_failure(failure, out),
            Self::Server { id, address } => {
                encoding::put_u64(out, *id);
                encoding::put_text(out, address.as_bytes());
            }
            Self::ServerLegacy { address } => encoding::put_text(out, address.as_bytes()),
            Self::Welcome {
                heartbeat_timeout_ms,
            } => encoding::put_u64(out, *heartbeat_timeout_ms),
            Self::Servers(nodes) => {
                encoding::put_u64(out, nodes.len() as u64);
                for node in nodes {
                    encoding::put_u64(out, node.id);
                    encoding::put_text(out, node.address.as_bytes());
                    encoding::put_u64(out, node.role.to_wire());
                }
            }
            Self::Addresses(nodes) => {
                encoding::put_u64(out, nodes.len() as u64);
                for (id, address) in nodes {
                    encoding::put_u64(out, *id);
                    encoding::put_text(out, address.as_bytes());
                }
            }
            Self::Db { id } => encoding::put_u64(out, u64::from(*id)),
            Self::Stmt { id, params, tail } => {
                encoding::put_u32(out, 0);
                encoding::put_u32(out, *id);
                encoding::put_u64(out, *params);
                if let Some(tail) = tail {
                    encoding::put_u64(out, *tail);
                }
            }
            Self::Result {
                last_insert_id,
                rows_affected,
            } => {
                encoding::put_u64(out, last_insert_id.cast_unsigned());
                encoding::put_u64(out, *rows_affected);
            }
            Self::Rows(frame) => frame.encode(out),
            Self::Empty => encoding::put_u64(out, 0),
            Self::Files(files) => {
                encoding::put_u64(out, files.len() as u64);
                for file in files {
                    encoding::put_text(out, file.name.as_bytes());
                    encoding::put_u64(out, file.content.len() as u64);
                    out.extend_from_slice(&file.content);
                }
            }
            Self::Metadata(metadata) => {
                encoding::put_u64(out, metadata.failure_domain);
                encoding::put_u64(out, metadata.weight);
            }
        }
    }
}

fn address(reader: &mut Reader<'_>, limits: &Limits) -> Result<String, DecodeError> {
    let text = reader.text()?;
    if text.len() > limits.address_bytes_max {
        return Err(reader.error("an address that is too long"));
    }
    match std::str::from_utf8(text) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) => Err(reader.error("an address that is not text")),
    }
}

fn servers(mut reader: Reader<'_>, asked: &DecodeContext<'_>) -> Result<Response, DecodeError> {
    let count = usize::try_from(reader.u64()?).ok().filter(|count| {
        *count <= asked.limits.servers_max && count.saturating_mul(16) <= reader.rest().len()
    });
    let Some(count) = count else {
        return Err(reader.error("more servers than there is room for"));
    };
    let (mut nodes, mut addresses) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let (id, address) = (reader.u64()?, address(&mut reader, asked.limits)?);
        if asked.roles {
            let role = Role::from_wire(reader.u64()?);
            let role = role.ok_or_else(|| reader.error("an unknown role"))?;
            nodes.push(NodeInfo { id, address, role });
        } else {
            addresses.push((id, address));
        }
    }
    reader.finish()?;
    Ok(if asked.roles {
        Response::Servers(nodes)
    } else {
        Response::Addresses(addresses)
    })
}

fn files(mut reader: Reader<'_>, body: &Bytes) -> Result<Response, DecodeError> {
    let count = reader.u64()?;
    let mut files = Vec::new();
    for _ in 0..count {
        let name = String::from_utf8_lossy(reader.text()?).into_owned();
        let size = usize::try_from(reader.u64()?).unwrap_or(usize::MAX);
        let content = body.slice_ref(reader.raw(size)?);
        files.push(File { name, content });
    }
    reader.finish()?;
    Ok(Response::Files(files))
}
