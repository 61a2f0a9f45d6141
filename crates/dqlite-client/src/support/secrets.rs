//! Keeps the secrets of URLs out of messages. No I/O.

/// Returns a URL or an address for a message, without a user, a password or the values of options.
/// The text may be malformed, and a misspelled option may hold a secret.
pub fn redacted(target: &str) -> String {
    let is_scheme = |scheme: &&str| !scheme.contains([':', '=', '@']);
    let scheme = target.split_once("://").map(|it| it.0).filter(is_scheme);
    let (scheme, rest) = target.split_at(scheme.map_or(0, |it| it.len() + "://".len()));
    // Paths, profiles and abstract sockets have no user.
    let user = rest
        .rsplit_once('@')
        .filter(|_| !rest.starts_with(['/', '.', '@']));
    match user {
        // The @ either ends a password or is inside a value.
        Some((before, _)) if before.contains('=') => format!("{scheme}..."),
        Some((_, after)) => format!("{scheme}...@{}", without_values(after)),
        None => format!("{scheme}{}", without_values(rest)),
    }
}

fn without_values(text: &str) -> String {
    let options = text.split('&').map(|option| match option.split_once('=') {
        Some((name, _)) => format!("{name}=..."),
        None => option.to_owned(),
    });
    options.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_values_are_hidden() {
        for (target, shown) in [
            ("h1:1,[::1]:2/app", "h1:1,[::1]:2/app"),
            ("file:///a@b", "file:///a@b"),
            ("dqlite://u:a/b?c@d@h/app", "dqlite://...@h/app"),
            ("u:a://b@h", "...@h"),
            ("h?Secret=a==&password=b", "h?Secret=...&password=..."),
            ("dqlite://h?secret=a@b", "dqlite://..."),
        ] {
            assert_eq!(redacted(target), shown);
        }
    }
}
