//! A copy in a file that the caller names and keeps.

use std::fs;
use std::path::Path;

use super::fetch::CopyRequest;
use crate::config::Config;
use crate::error::Result;

/// Creates `file` as a copy that has every acknowledged write, unless `interrupt` returns true.
pub fn copy_to(config: &Config, file: &Path, interrupt: &mut dyn FnMut() -> bool) -> Result<()> {
    let mut request = CopyRequest::new(config, file.parent().unwrap_or(file));
    request.is_current = true;
    let copy = request.fetch(interrupt)?;
    // File systems without hard links copy the data.
    let linked =
        fs::hard_link(copy.path(), file).or_else(|_| fs::copy(copy.path(), file).map(drop));
    linked.map_err(|error| request.unwritten(error))
}
