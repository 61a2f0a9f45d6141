//! Answers CAPTURE and PAGES, the requests of an archiver.

use dqlite_archive::{Capture, Error, MAX_REQUESTED_PAGES, Source as _, Time};
use dqlite_proto::{Code, Response};

use crate::archive::page_source::PageSource;
use crate::session::failures::failure;

pub(super) fn capture(source: &mut PageSource, archived_ms: u64) -> Response {
    match source.capture(Time(archived_ms)) {
        Ok(capture) => capture.to_reply(),
        Err(error) => Response::Failure(failure(Code::NOT_LEADER, error.to_string())),
    }
}

pub(super) fn pages(source: &mut PageSource, database: &str, numbers: &str) -> Response {
    let listed = numbers.splitn(MAX_REQUESTED_PAGES, ',').map(str::parse);
    let Ok(numbers) = listed.collect::<Result<Vec<u32>, _>>() else {
        let text = format!("expected at most {MAX_REQUESTED_PAGES} page numbers");
        return Response::Failure(failure(Code::DQLITE_PARSE, text));
    };
    match source.pages(database, &numbers) {
        Ok(pages) => Capture::pages_reply(pages),
        Err(Error::Unreadable(reason)) => Response::Failure(failure(Code::CORRUPT, reason)),
        Err(error) => Response::Failure(failure(Code::NOTFOUND, error.to_string())),
    }
}
