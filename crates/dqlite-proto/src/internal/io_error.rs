//! The text of I/O errors in messages.

/// The description of an I/O error, without its number.
pub fn reason(error: &std::io::Error) -> String {
    use std::io::ErrorKind as Io;
    let known = match error.kind() {
        Io::ConnectionRefused => "connection refused",
        Io::ConnectionReset => "connection reset",
        Io::ConnectionAborted => "connection aborted",
        Io::BrokenPipe => "broken pipe",
        Io::HostUnreachable => "no route to host",
        Io::NetworkUnreachable => "network unreachable",
        Io::TimedOut => "no answer in time",
        Io::NotFound => "no such file",
        Io::PermissionDenied => "permission denied",
        _ => return error.to_string(),
    };
    known.to_owned()
}
