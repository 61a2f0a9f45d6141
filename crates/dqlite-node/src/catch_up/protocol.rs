//! The messages of a copy between two nodes.
//!
//! The connection begins like that of a client. A HEARTBEAT of schema 1 with the id and address of
//! the sender turns it into a copy. Then the receiver asks and the source answers, in frames: a
//! length, a checksum, and either JSON or a part of a file. Unmodified nodes never get this
//! HEARTBEAT, because WELCOME tells them apart beforehand.

use std::io;

use dqlite_proto::Header;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::failure_detector::protocol;

/// The schema of the HEARTBEAT that begins a copy.
pub(crate) const SCHEMA: u8 = 1;
/// Maximum size of a part of a file.
pub(super) const PART_BYTES: usize = 256 << 10;
/// Maximum size of any frame; the list of files is the largest message.
const MAX_FRAME_BYTES: usize = 1 << 20;
/// Maximum number of log segments in one list. The next list continues behind the last one.
pub(super) const MAX_SEGMENTS: usize = 2000;

/// A question of the receiving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Question {
    /// Which files are there?
    List {
        /// Only log segments with later entries.
        after: u64,
    },
    /// Send a part of a file.
    Read {
        /// The name from the list.
        name: String,
        /// The first byte.
        offset: u64,
        /// The number of bytes.
        bytes: u64,
    },
    /// From a leader, who wants no files: raft cannot send what this member lacks.
    Outdated {
        /// The member that is meant. Its address may have a new one by now.
        id: u64,
    },
}

/// The answer of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer {
    /// The source accepts questions.
    Ready,
    /// The files.
    Files(FileList),
    /// This number of bytes follows.
    Data(u64),
    /// The source cannot send this.
    Refused(String),
}

/// The files that a node needs to start with the data of the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileList {
    /// The newest snapshot; `None` if the log is complete.
    pub(super) snapshot: Option<SnapshotFile>,
    /// Closed segments, oldest first.
    pub(super) log: Vec<FileSize>,
}

/// A file and its size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileSize {
    pub(super) name: String,
    pub(super) bytes: u64,
}

/// A snapshot. The name of its description has the suffix `.meta`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotFile {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) meta_bytes: u64,
    /// The size of the databases in it.
    pub(super) content_bytes: u64,
}

/// The request that turns a connection into a copy.
pub(super) fn introduction(id: u64, address: &str) -> Vec<u8> {
    let mut message = protocol::introduction(id, address);
    if let Some((header, _)) = message.split_first_chunk_mut() {
        *header = Header {
            schema: SCHEMA,
            ..Header::decode(*header)
        }
        .encode();
    }
    message
}

/// Sends one frame.
pub(super) async fn send(to: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
    let mut head = [0; 8];
    head[..4].copy_from_slice(&length.to_le_bytes());
    head[4..].copy_from_slice(&crc32fast::hash(frame).to_le_bytes());
    to.write_all(&head).await?;
    to.write_all(frame).await
}

/// Receives one frame and checks it.
pub(super) async fn receive(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = from.read_u32_le().await? as usize;
    let wanted = from.read_u32_le().await?;
    if length > MAX_FRAME_BYTES {
        let text = format!("a frame of {length} bytes, {MAX_FRAME_BYTES} at most");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut frame = vec![0; length];
    from.read_exact(&mut frame).await?;
    if crc32fast::hash(&frame) != wanted {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a frame with a wrong checksum",
        ));
    }
    Ok(frame)
}

/// Sends a message as JSON.
pub(super) async fn send_message(
    to: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    send(to, &serde_json::to_vec(message)?).await?;
    to.flush().await
}

/// Receives a message as JSON.
pub(super) async fn receive_message<T: DeserializeOwned>(
    from: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    Ok(serde_json::from_slice(&receive(from).await?)?)
}

#[cfg(test)]
mod tests {
    use dqlite_proto::RequestKind;

    use super::*;

    #[test]
    fn introduction_differs_from_that_of_a_link_by_its_schema() {
        let copy = introduction(7, "a:1");
        let (header, body) = copy.split_first_chunk().unwrap();
        let header = Header::decode(*header);
        assert_eq!(
            (RequestKind(header.kind), header.schema),
            (RequestKind::HEARTBEAT, SCHEMA)
        );
        assert_eq!(protocol::introduced(body), Some((7, "a:1".to_owned())));
    }

    #[tokio::test]
    async fn damaged_frames_are_refused() {
        let mut wire = Vec::new();
        send(&mut wire, b"some data").await.unwrap();
        assert_eq!(receive(&mut &wire[..]).await.unwrap(), b"some data");
        for at in 4..wire.len() {
            let mut damaged = wire.clone();
            damaged[at] ^= 1;
            receive(&mut &damaged[..]).await.unwrap_err();
        }
        let endless = u32::MAX.to_le_bytes().repeat(2);
        let refused = receive(&mut &endless[..]).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
    }
}
