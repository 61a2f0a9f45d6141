//! Which replies answer which request, and the failure that comes after half a reply.

use crate::decode_error::DecodeError;
use crate::encoding::{self, Reader, WORD, zero_bytes};
use crate::framing::Header;
use crate::message::{RequestKind, ResponseKind};
use crate::outcome::Failure;
use crate::result_code::Code;

/// The reply that answers a request when nothing goes wrong; `None` for requests without a reply.
pub const fn expected(request: RequestKind) -> Option<ResponseKind> {
    request.reply()
}

/// Returns true if `reply` may answer `request`.
pub fn answers(request: RequestKind, reply: ResponseKind) -> bool {
    match expected(request) {
        None => false,
        // A class D server that shuts down answers a query with EMPTY.
        Some(ResponseKind::ROWS) if reply == ResponseKind::EMPTY => true,
        // The reply is that of the lost request.
        _ if request == RequestKind::OUTCOME
            && matches!(reply, ResponseKind::ROWS | ResponseKind::EMPTY) =>
        {
            true
        }
        Some(expected) => reply == ResponseKind::FAILURE || reply == expected,
    }
}

/// Decodes the body of FAILURE, which may begin with a part of an abandoned reply.
///
/// A request that fails while its reply is being encoded leaves the encoded part before the
/// failure. No word of the text except the last one contains a zero byte, and the code always does.
/// So the last word with a zero byte before the end of the text is the code.
pub fn failure(body: &[u8], text_max: usize) -> Result<Failure, DecodeError> {
    let whole = Reader::new(body);
    let (words, []) = body.as_chunks::<WORD>() else {
        return Err(whole.error("a failure that is not whole words"));
    };
    let Some((last, before)) = words.split_last() else {
        return Err(whole.error("an empty failure"));
    };
    let text_end = last.iter().position(|byte| *byte == 0);
    let Some(text_end) = text_end.filter(|end| last.iter().skip(*end).all(|byte| *byte == 0))
    else {
        return Err(whole.error("a failure whose text does not end"));
    };
    let code_at = before
        .iter()
        .rposition(|word| zero_bytes(u64::from_le_bytes(*word)) != 0);
    let tail = code_at
        .and_then(|at| before.get(at..))
        .and_then(<[_]>::split_first);
    let Some((code, text)) = tail else {
        return Err(whole.error("a failure without a code"));
    };
    let code = u64::from_le_bytes(*code);
    if code > Code::MAX {
        return Err(whole.error("a failure with an impossible code"));
    }
    let ending = last.iter().take(text_end);
    let bytes: Vec<u8> = text
        .as_flattened()
        .iter()
        .chain(ending)
        .copied()
        .take(text_max)
        .collect();
    Ok(Failure {
        code: Code(code),
        message: String::from_utf8_lossy(&bytes).into_owned(),
    })
}

/// Returns the reason that a server sent before it closed an idle connection: a FAILURE without a
/// request, at the beginning of the unread `input`.
pub fn closing_reason(input: &[u8]) -> Option<String> {
    closing_failure(input).map(|failure| failure.message)
}

/// The whole failure of [`closing_reason`].
pub(crate) fn closing_failure(input: &[u8]) -> Option<Failure> {
    const TEXT_LIMIT: usize = 4096;
    let (header, body) = input.split_first_chunk()?;
    let header = Header::decode(*header);
    let bytes = usize::try_from(header.body_bytes()).ok()?;
    let body = body.get(..bytes)?;
    let is_failure = ResponseKind(header.kind) == ResponseKind::FAILURE;
    is_failure.then(|| failure(body, TEXT_LIMIT).ok())?
}

/// Appends the body of a plain FAILURE.
pub(crate) fn put_failure(failure: &Failure, out: &mut Vec<u8>) {
    encoding::put_u64(out, failure.code.0);
    encoding::put_text(out, failure.message.as_bytes());
}
