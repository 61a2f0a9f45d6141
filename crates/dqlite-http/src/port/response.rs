//! Turns a reply into an HTTP response.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use dqlite_proto::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};

use super::connections::Busy;
use crate::reply::{Parts, Reply};

/// The body of a response. Dropping it ends a cursor that still runs.
#[derive(Debug)]
pub struct ReplyBody {
    first: Option<Bytes>,
    rest: Option<Parts>,
    busy: Option<Busy>,
}

pub(super) fn response(reply: Reply, busy: Option<Busy>) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody {
        first: Some(reply.first),
        rest: reply.rest,
        busy,
    });
    *response.status_mut() = reply.status;

    // `@libsql/client` reads an error only if its type has no charset.
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if reply.status == StatusCode::UNAUTHORIZED {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let Some(parts) = &mut self.rest else {
            return Poll::Ready(None);
        };

        // The error breaks the connection, so that a part of a cursor cannot pass for all of it.
        let Some(part) = ready!(parts.receiver.poll_recv(context)) else {
            return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
        };
        if part.is_last {
            self.rest = None;
        }
        if let Some(busy) = &self.busy {
            busy.touch();
        }
        Poll::Ready(Some(Ok(Frame::data(part.bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        match (&self.first, &self.rest) {
            (first, None) => SizeHint::with_exact(first.as_ref().map_or(0, Bytes::len) as u64),
            (_, Some(_)) => SizeHint::default(),
        }
    }
}
