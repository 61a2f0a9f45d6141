//! What holds for the scanner and the guard on all inputs.

use dqlite_proto::framing::{Piece, Scanner};
use dqlite_proto::guard::{Guard, Policy, Verdict};
use dqlite_proto::{Limits, Params, ParamsRef, Request, Session, sql};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use crate::properties::{split, text};

const SQL_WORDS: &[&str] = &[
    "INSERT INTO t VALUES(1)",
    " RETURNING ",
    " retUrning",
    "returnin",
    "g",
    "PRAGMA ",
    "optimize",
    "oPTIMIZe",
    "optimi",
    "z",
    "id",
    ";",
    "'",
    "--",
    "\n",
];

proptest! {
    #[test]
    fn scanner_is_independent_of_read_sizes(
        statements in vec(text(), 0..10), cuts in vec(1_usize..40, 1..50),
    ) {
        let mut session = Session::new(Limits::default());
        session.queue(&Request::open("app")).expect("OPEN");
        for sql in &statements {
            let params = Params::new();
            session.queue(&Request::ExecSql { sql, params: params.as_ref() }).expect("room");
        }
        let stream = session.output().to_vec();
        let mut scanner = Scanner::requests(1 << 20);
        let mut again = Vec::new();
        let mut rest = &stream[..];
        for cut in cuts.iter().cycle() {
            let (mut piece, after) = rest.split_at((*cut).min(rest.len()));
            while let Some(piece) = scanner.next(&mut piece).expect("our own bytes") {
                match piece {
                    Piece::Handshake(version) => again.extend_from_slice(&version.to_le_bytes()),
                    Piece::Header(header) => again.extend_from_slice(&header.encode()),
                    Piece::Body { bytes, .. } => again.extend_from_slice(bytes),
                }
            }
            prop_assert!(piece.is_empty());
            rest = after;
            if rest.is_empty() {
                break;
            }
        }
        prop_assert_eq!(again, stream);
        prop_assert!(scanner.is_between_messages());
    }

    #[test]
    fn guard_agrees_with_the_lexer(
        words in vec(select(SQL_WORDS), 0..12),
        separator in select(&["", " "][..]),
    ) {
        let text = words.join(separator);
        let statements: Vec<_> = sql::statements(&text).collect();
        let returning = statements.iter().any(|statement| statement.returning);
        let optimize = statements.iter().filter_map(|statement| statement.pragma);
        let optimize = optimize.into_iter().any(|pragma| pragma.is("optimize"));
        let refused = |request: Request<'_>| {
            let mut bytes = Vec::new();
            request.encode(0, &mut bytes).expect("a request");
            let (header, body) = split(&bytes);
            let verdict = Guard::new(Policy::default()).request(header, body);
            matches!(verdict, Verdict::Refuse(_))
        };
        let params = ParamsRef::NONE;
        prop_assert_eq!(refused(Request::ExecSql { sql: &text, params }), returning);
        prop_assert_eq!(refused(Request::QuerySql { sql: &text, params }), optimize);
    }
}
