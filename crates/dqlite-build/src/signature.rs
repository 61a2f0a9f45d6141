//! Asks a program of the system which keys have signed a file.
//!
//! Most distributions have gpgv. Debian 13 has sqv in its place.

use std::path::Path;

use crate::{Result, program};

/// The keys of a keyring that have made a good signature.
pub(crate) struct Signers {
    /// The fingerprints of their primary keys.
    pub(crate) fingerprints: Vec<String>,
    /// What the program has said about the other signatures.
    pub(crate) remarks: String,
}

/// Checks the detached `signatures` of `file`. All paths are absolute.
pub(crate) fn signers(file: &Path, signatures: &Path, keyring: &Path) -> Result<Signers> {
    let [file, signatures, keyring] = [file, signatures, keyring].map(Path::to_string_lossy);

    // The exit status of gpgv does not count. It also fails for one unknown key beside good ones.
    let arguments = ["--status-fd=1", "--keyring", &keyring, &signatures, &file];
    if let Ok(gpgv) = program::run("gpgv", &arguments) {
        return Ok(Signers {
            fingerprints: gpgv.output.lines().filter_map(signer_in_status).collect(),
            remarks: gpgv.errors,
        });
    }

    let arguments = [
        "--keyring",
        &keyring,
        "--signature-file",
        &signatures,
        &file,
    ];
    let sqv = program::run("sqv", &arguments).map_err(
        |_| "neither gpgv nor sqv runs; install one of them to check Debian's signature",
    )?;
    let mut fingerprints = Vec::new();
    if sqv.has_succeeded {
        fingerprints.extend(sqv.output.lines().map(str::to_owned));
    }
    Ok(Signers {
        fingerprints,
        remarks: sqv.errors,
    })
}

/// Returns the primary key of a good signature. It is the tenth value of the status `VALIDSIG`.
fn signer_in_status(line: &str) -> Option<String> {
    let mut values = line.strip_prefix("[GNUPG:] VALIDSIG ")?.split(' ');
    values.nth(9).map(str::to_owned)
}
