//! Checks the body of a reply with the status 200. PURE.
//!
//! S3 may send that status before it knows the result, and a proxy may send its own page with it.
//! `object_store` reads any XML document as a listing without objects, and ignores the body of the
//! reply to an upload.

/// The number of bytes of a wrong reply that go into its error. The root element begins within it,
/// too.
const START_BYTES: usize = 512;

/// Fails for an error document. No file of an archive looks like one.
pub(super) fn check_no_error(body: &[u8]) -> Result<(), String> {
    let start = start(body);
    if root(&start) == Some("Error") {
        return Err(format!("the server has answered with an error: {start:?}"));
    }
    Ok(())
}

/// Fails unless the body is a whole page of a listing, and names the next page if there is one.
pub(super) fn check_listing(body: &[u8]) -> Result<(), String> {
    let text = String::from_utf8_lossy(body);
    let is_whole = text.contains("</ListBucketResult>") || text.trim_end().ends_with("/>");

    // XML escapes `<` in the names of objects, so they cannot be mistaken for elements.
    if root(&text) != Some("ListBucketResult") || !is_whole || text.contains("<Error>") {
        return Err(format!("the reply is no listing: {:?}", start(body)));
    }

    let is_truncated = content(&text, "IsTruncated") == Some("true");
    if is_truncated && content(&text, "NextContinuationToken").is_none_or(str::is_empty) {
        return Err("the listing is truncated, and has no NextContinuationToken".to_owned());
    }
    Ok(())
}

/// S3 sends white space to keep the connection open while it works.
fn start(body: &[u8]) -> String {
    let body = body.trim_ascii_start();
    String::from_utf8_lossy(&body[..body.len().min(START_BYTES)]).into_owned()
}

/// The name of the first element; `None` if the text is no XML.
fn root(text: &str) -> Option<&str> {
    let mut rest = text.trim_start_matches('\u{feff}');
    loop {
        rest = rest.trim_start().strip_prefix('<')?;
        if rest.starts_with('?') {
            rest = rest.split_once("?>")?.1;
        } else if rest.starts_with("!--") {
            rest = rest.split_once("-->")?.1;
        } else {
            let ends_name = |it: char| it.is_whitespace() || it == '>' || it == '/';
            return rest.split(ends_name).next();
        }
    }
}

/// The text in the first element of this name.
fn content<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ERROR: &str = "<?xml version=\"1.0\"?>\n <Error><Code>InternalError</Code></Error>";

    #[test]
    fn listings_of_all_forms_are_accepted() {
        for listing in [
            "<ListBucketResult/>",
            "\u{feff}<?xml version=\"1.0\"?>\n<!-- <a> --><ListBucketResult xmlns=\"s3\">\
             <IsTruncated>false</IsTruncated></ListBucketResult>\n",
            "<ListBucketResult><IsTruncated>true</IsTruncated>\
             <NextContinuationToken>a</NextContinuationToken></ListBucketResult>",
        ] {
            assert_eq!(check_listing(listing.as_bytes()), Ok(()));
        }
    }

    #[test]
    fn other_documents_are_no_listings() {
        for reply in [
            "",
            ERROR,
            "<html><body>Sign in</body></html>",
            "<ListAllMyBucketsResult></ListAllMyBucketsResult>",
            "<ListBucketResult><Name>b</Name>",
            "<ListBucketResult><Error><Code>SlowDown</Code></Error></ListBucketResult>",
            "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
        ] {
            assert!(check_listing(reply.as_bytes()).is_err(), "{reply}");
        }
    }

    #[test]
    fn only_an_error_document_is_an_error() {
        let error = check_no_error(ERROR.as_bytes()).unwrap_err();
        assert!(error.contains("InternalError"), "{error}");
        assert_eq!(check_no_error(b""), Ok(()));
        assert_eq!(check_no_error(b"a page with <Error> in it"), Ok(()));
    }
}
