//! The reply to DATABASES: FILES with a file for each database, whose only word is the size.

use crate::membership::File;
use crate::message::Response;

/// The reply with these names and sizes in bytes.
pub fn encode(databases: impl Iterator<Item = (String, u64)>) -> Response {
    let file = |(name, bytes): (String, u64)| File {
        name,
        content: bytes.to_le_bytes().to_vec().into(),
    };
    Response::Files(databases.map(file).collect())
}

/// The names and sizes in a reply; `None` if it is another reply. Later words are ignored.
pub fn decode(response: Response) -> Option<Vec<(String, u64)>> {
    let Response::Files(files) = response else {
        return None;
    };
    let database = |file: File| Some((file.name, u64::from_le_bytes(*file.content.first_chunk()?)));
    files.into_iter().map(database).collect()
}
