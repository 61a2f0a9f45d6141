//! The variables of the environment on which a bucket depends.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::credentials::Variable;
use super::settings;

/// The HTTP client trusts the certificates in the first of them that is set.
const CERTIFICATES: [&str; 2] = ["AWS_CA_BUNDLE", "SSL_CERT_FILE"];

/// What a variable contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VariableKind {
    /// Text that everybody may read.
    Plain,
    /// The path of a file.
    File,
    /// A key or a token.
    Secret,
}

/// What another process needs to open the same archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variables {
    /// The variables that are set, and that the archive reads.
    pub used: BTreeMap<String, VariableKind>,
    /// Why these variables do not suffice.
    pub problem: Option<String>,
}

/// Takes `BUCKET/PREFIX?OPTIONS`. It notes what the settings read, so it needs no list of names.
pub(crate) fn of_bucket(url: &str, variable: Variable<'_>) -> Variables {
    let used = RefCell::new(BTreeMap::new());
    let noted = |name: &str| {
        let value = variable(name)?;
        used.borrow_mut().insert(name.to_owned(), kind(name));
        Some(value)
    };

    let options = url.split_once('?').map_or("", |(_, options)| options);
    let problem = settings::builder("bucket", options, &noted).err();
    CERTIFICATES.into_iter().find_map(noted);
    Variables {
        used: used.into_inner(),
        problem,
    }
}

fn kind(name: &str) -> VariableKind {
    if name.ends_with("_FILE") || CERTIFICATES.contains(&name) {
        VariableKind::File
    } else if name.contains("KEY") || name.contains("TOKEN") {
        VariableKind::Secret
    } else {
        VariableKind::Plain
    }
}
