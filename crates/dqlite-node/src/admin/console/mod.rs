//! The pages of the console. Each is one document, whose script and style are allowed by their
//! hashes.

pub(super) mod guard;
pub(super) mod key;
pub(super) mod repeats;

use std::sync::LazyLock;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::header::HeaderValue;
use ring::digest::{SHA256, digest};

/// The state of the cluster.
pub(super) static CLUSTER: LazyLock<Document> = LazyLock::new(|| {
    let (style, script) = (include_str!("cluster.css"), include_str!("cluster.js"));
    Document::new(include_str!("cluster.html"), style, script)
});

/// Tables and queries.
pub(super) static QUERY: LazyLock<Document> = LazyLock::new(|| {
    let style = include_str!("query.css");
    let script = concat!(
        include_str!("sql.js"),
        include_str!("values.js"),
        include_str!("query.js"),
    );
    Document::new(include_str!("query.html"), style, script)
});

pub(super) struct Document {
    pub(super) html: String,
    /// Its Content-Security-Policy.
    pub(super) policy: HeaderValue,
}

impl Document {
    fn new(body: &str, style: &str, script: &str) -> Self {
        let style = [include_str!("shared.css"), style].concat();
        let script = [include_str!("shared.js"), script].concat();
        let body = body.replacen("{logo}", include_str!("logo.html"), 1);

        // The script comes last, because it may contain the other marks.
        let mut html = include_str!("frame.html").to_owned();
        for (mark, text) in [
            ("{body}", &body),
            ("{style}", &style),
            ("{script}", &script),
        ] {
            html = html.replacen(mark, text, 1);
        }

        let policy = format!(
            "default-src 'none'; script-src {}; style-src {}; connect-src 'self'; img-src data:; \
             base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
            hash(&script),
            hash(&style),
        );
        let policy = HeaderValue::from_str(&policy).expect("the policy is ASCII");
        Self { html, policy }
    }
}

fn hash(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    format!("'sha256-{}'", BASE64_STANDARD.encode(hash))
}
