//! The URLs of servers. PURE.

/// Returns the URL of a server, without a user and without a slash at its end.
pub(super) fn checked_url(url: &str) -> Result<String, String> {
    let url = without_user(url);
    let uri = url.parse::<hyper::Uri>();
    let is_http = uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    if !is_http || url.contains(['?', '#']) {
        return Err("the endpoint must be http://HOST:PORT or https://HOST".to_owned());
    }
    Ok(url.trim_end_matches('/').to_owned())
}

/// Removes `USER:PASSWORD@`. No request sends them, but `object_store` quotes URLs in errors.
pub(super) fn without_user(url: &str) -> String {
    match (url.split_once("://"), url.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, server))) => format!("{scheme}://{server}"),
        _ => url.to_owned(),
    }
}
