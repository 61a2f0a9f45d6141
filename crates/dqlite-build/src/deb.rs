//! Unpacks a Debian package: an `ar` archive with the files in its member `data.tar.xz`.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::{fs, str};

use crate::Result;

const MAGIC: &[u8] = b"!<arch>\n";
const HEADER_SIZE: usize = 60;

/// Writes the static library `archive` of `package` into `directory`.
pub(crate) fn unpack(package: &[u8], archive: &str, directory: &Path) -> Result<()> {
    let Some((_, content)) = files(package, |path| path.ends_with(archive))?.pop() else {
        return Err(format!("it has no file {archive}").into());
    };
    Ok(fs::write(directory.join(archive), content)?)
}

/// Returns the content of the first regular file whose name begins with `prefix`.
pub(crate) fn file(package: &[u8], prefix: &str) -> Result<Vec<u8>> {
    let is_wanted = |path: &Path| {
        let name = path.file_name().unwrap_or_default();
        name.to_string_lossy().starts_with(prefix)
    };
    match files(package, is_wanted)?.into_iter().next() {
        Some((_, content)) => Ok(content),
        None => Err(format!("it has no file {prefix}*").into()),
    }
}

/// Returns what `compressed`, in the format xz, holds.
pub(crate) fn decompress(mut compressed: &[u8]) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    lzma_rs::xz_decompress(&mut compressed, &mut content)?;
    Ok(content)
}

/// Returns the paths and contents of the wanted regular files.
fn files(package: &[u8], is_wanted: impl Fn(&Path) -> bool) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let compressed = member(package, "data.tar.xz").ok_or("it has no member data.tar.xz")?;
    let data = decompress(compressed)?;

    let mut files = Vec::new();
    for entry in tar::Archive::new(&data[..]).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        if entry.header().entry_type().is_file() && is_wanted(&path) {
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            files.push((path, content));
        }
    }
    Ok(files)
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
