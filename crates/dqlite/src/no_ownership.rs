//! Takes the place of `ownership` on systems that run no nodes.

use std::path::Path;

pub(crate) const fn is_of_another_user(_: &Path, _is_command: bool) -> bool {
    false
}
