//! What only Linux has. `portable` has the same items for other systems.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use socket2::{SockAddr, Socket};

/// The maximum length of a Unix socket path.
const MAX_SOCKET_PATH: usize = 107;

/// The address of a Unix socket, and a directory that must stay open while it is used.
pub(crate) fn unix_address(path: &Path) -> io::Result<(SockAddr, Option<File>)> {
    if path.as_os_str().len() <= MAX_SOCKET_PATH {
        return Ok((SockAddr::unix(path)?, None));
    }
    // The path is too long for the kernel. Connect through an open descriptor of its directory.
    let folder = File::open(path.parent().unwrap_or(path))?;
    let through = format!("/proc/self/fd/{}", folder.as_raw_fd());
    let short = Path::new(&through).join(path.file_name().unwrap_or_default());
    Ok((SockAddr::unix(short)?, Some(folder)))
}

/// Ends the connection if sent data is not acknowledged within `timeout`.
pub(crate) fn set_user_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}

/// Acknowledges received data immediately. Upstream servers send the next part of a reply only
/// after the acknowledgement, which the kernel delays by 40 ms. The kernel soon resets the option,
/// so it is set before each read.
pub(crate) fn set_quick_ack(socket: &Socket) {
    // A failure costs only speed.
    let _ = socket.set_tcp_quickack(true);
}

/// Opens a non-blocking descriptor from which everything written to it can be read.
pub(crate) fn open_echo() -> io::Result<OwnedFd> {
    Ok(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)
}
