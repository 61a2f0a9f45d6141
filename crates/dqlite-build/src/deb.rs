//! Unpacks a Debian package: an `ar` archive with the files in its member `data.tar.xz`.

use std::io::Read as _;
use std::path::{Component, Path};
use std::{fs, str};

use crate::Result;

const MAGIC: &[u8] = b"!<arch>\n";
const HEADER_SIZE: usize = 60;

/// Writes the static library `archive` and the C headers of `package` into `directory`.
pub(crate) fn unpack(package: &[u8], archive: &str, directory: &Path) -> Result<()> {
    let mut compressed = member(package, "data.tar.xz").ok_or("it has no member data.tar.xz")?;
    let mut files = Vec::new();
    lzma_rs::xz_decompress(&mut compressed, &mut files)?;
    let mut has_archive = false;
    for entry in tar::Archive::new(&files[..]).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let Some(Component::Normal(name)) = path.components().next_back() else {
            continue;
        };
        let is_header = path.parent() == Some(Path::new("./usr/include"));
        if entry.header().entry_type().is_file() && (is_header || name == archive) {
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            fs::write(directory.join(name), content)?;
            has_archive |= name == archive;
        }
    }
    if !has_archive {
        return Err(format!("it has no file {archive}").into());
    }
    Ok(())
}

fn member<'a>(archive: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let mut rest = archive.strip_prefix(MAGIC)?;
    loop {
        let (header, body) = rest.split_at_checked(HEADER_SIZE)?;
        let size: usize = str::from_utf8(&header[48..58]).ok()?.trim().parse().ok()?;
        if header[..16].trim_ascii_end() == name.as_bytes() {
            return body.get(..size);
        }
        rest = body.get(size.next_multiple_of(2)..)?;
    }
}
