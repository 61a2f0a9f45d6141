//! The warning of a node whose libdqlite or SQLite is not from the pinned package. PURE.

/// Returns the warning for a library, given its `notice` from the build. The notice is empty for
/// the pinned package, and for a newer SQLite.
pub(super) fn warning(notice: &str) -> Option<String> {
    if notice.is_empty() {
        return None;
    }

    Some(format!(
        "{notice}; only that package is tested. For production, build again with \
         DQLITE_PINNED_ONLY=1 (and pip's --no-cache-dir). That build says how to get the package"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_package_gives_no_warning() {
        assert_eq!(warning(""), None);
    }

    #[test]
    fn unpinned_library_gives_its_notice_and_advice() {
        let notice = "libdqlite 1.18.8-1 from a mirror, not the pinned package (1.18.7-1)";
        let text = warning(notice).unwrap();
        assert!(text.starts_with(notice), "{text}");
        assert!(text.contains("DQLITE_PINNED_ONLY=1"), "{text}");
    }
}
