//! Encoding and decoding of messages. Clusters with upstream nodes prove the format itself.

use std::io::{self, Read as _};

use dqlite_log::Position;
use dqlite_log::message::{
    AppendEntries, AppendResult, Decoder, Frame, Message, RequestVote, SnapshotHeader, VoteResult,
};

use crate::history::{command, description};

/// The frames of a stream that arrives in pieces of this size.
fn frames(mut stream: &[u8], piece: u64) -> io::Result<Vec<Frame>> {
    let (mut decoder, mut frames) = (Decoder::new(|bytes| vec![0; bytes]), Vec::new());
    while !stream.is_empty() {
        frames.extend(decoder.read(&mut stream.by_ref().take(piece))?);
    }
    Ok(frames)
}

fn bytes(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|it| it.to_le_bytes()).collect()
}

#[test]
fn each_message_arrives_in_pieces_of_any_size() {
    let (term, last) = (9, Position { term: 3, index: 40 });
    let owned = [command(4, vec![1; 8]), command(9, vec![2; 24])];
    let entries = owned.iter().map(|it| it.borrowed()).collect();
    let messages = [
        Message::AppendEntries(AppendEntries {
            term,
            previous: last,
            committed: 38,
            entries,
        }),
        Message::AppendResult(AppendResult {
            term,
            rejected: 1,
            last_index: 2,
            features: 1 << 63,
        }),
        Message::RequestVote(RequestVote {
            term,
            candidate: u64::MAX,
            last,
            disrupts_leader: false,
            is_pre_vote: true,
        }),
        Message::VoteResult(VoteResult {
            term,
            is_granted: true,
            is_pre_vote: Some(false),
        }),
        Message::VoteResult(VoteResult {
            term,
            is_granted: false,
            is_pre_vote: None,
        }),
        Message::InstallSnapshot(
            SnapshotHeader {
                term,
                snapshot: description(last),
            },
            b"state",
        ),
        Message::TimeoutNow(term, last),
    ];
    let encode = |it: &Message<'_>| [it.encode_header(), it.data().concat()].concat();
    let stream: Vec<u8> = messages.iter().flat_map(encode).collect();
    for piece in 1..100 {
        let frames = frames(&stream, piece).unwrap();
        assert_eq!(
            frames
                .iter()
                .map(|it| it.message().unwrap())
                .collect::<Vec<_>>(),
            messages
        );
    }
}

#[test]
fn foreign_stream_is_refused_with_the_offset_before_memory_is_taken() {
    let refused: [(&[u64], &str); 5] = [
        (&[77, 8], "kind 77 at byte 40 is unknown"),
        (&[1, 0], "at byte 40 has a header of 0 bytes"),
        (&[1, 1 << 40], "has a header of 1099511627776 bytes"),
        (&[1, 40, 1, 0, 0, 0, u64::MAX], "has an incomplete header"),
        (
            &[5, 48, 1, 1, 1, 1, 0, 1 << 40],
            "has 1099511627776 bytes of data",
        ),
    ];
    for (words, expected) in refused {
        let said = frames(&bytes(&[&[6, 24, 1, 1, 1], words].concat()), 64)
            .unwrap_err()
            .to_string();
        assert!(said.ends_with(expected), "{said}");
    }
}

#[test]
fn entries_on_which_raft_would_abort_are_refused() {
    for (term, kind, is_valid) in [
        (5, 1, true),
        (0, 1, false),
        (6, 1, false),
        (5, 4, false),
        (5, 3, false),
    ] {
        let stream = bytes(&[1, 56, 5, 0, 0, 0, 1, term, kind | 8 << 32, 7]);
        assert_eq!(frames(&stream, 64).unwrap()[0].message().is_ok(), is_valid);
    }
}
