//! The reply to STATUS: FILES with one file, the status document as JSON.
//!
//! A node answers from memory, also before it has a cluster. The request can ask the leader to
//! commit an empty entry first, which proves that the cluster takes writes. A client without
//! administration rights gets positions and states, but no paths, certificates or texts.

use crate::encoding::WORD;
use crate::membership::File;
use crate::message::Response;

const FILE_NAME: &str = "status.json";

/// The reply with this document. Spaces fill its last word.
pub fn encode(json: String) -> Response {
    let mut content = json.into_bytes();
    content.resize(content.len().next_multiple_of(WORD), b' ');
    Response::Files(vec![File {
        name: FILE_NAME.to_owned(),
        content: content.into(),
    }])
}

/// The document in a reply; `None` if there is none.
pub fn decode(response: &Response) -> Option<&str> {
    let Response::Files(files) = response else {
        return None;
    };
    let file = files.iter().find(|file| file.name == FILE_NAME)?;
    str::from_utf8(&file.content).ok().map(str::trim_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_of_all_lengths_fill_whole_words() {
        for json in (0..=WORD).map(|length| format!("\"{}\"", "x".repeat(length))) {
            let (reply, mut bytes) = (encode(json.clone()), Vec::new());
            reply.encode(&mut bytes);
            assert!(bytes.len().is_multiple_of(WORD));
            assert_eq!(decode(&reply), Some(json.as_str()));
        }
        assert_eq!(decode(&Response::Files(Vec::new())), None);
    }
}
