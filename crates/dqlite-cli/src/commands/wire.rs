//! `dqlite wire decode`: prints a capture of the wire protocol as text.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_proto::capture_text::{Direction, Trace};

use crate::cli::failure::{Context as _, Result};

const CAPTURE_LIMIT: Limit = Limit::mebibytes(256);

/// Tools for the wire protocol.
#[derive(Debug, Subcommand)]
pub(crate) enum Wire {
    /// Print a capture of one direction of a connection, message by message.
    ///
    /// The exit status is 0 if the reader of the output closes the pipe.
    Decode(Decode),
}

#[derive(Args, Debug)]
pub(crate) struct Decode {
    /// Raw bytes of one direction, from the first byte of the connection; `-` reads stdin.
    capture: PathBuf,
    /// The direction of the bytes.
    #[arg(long, value_enum, default_value_t = CaptureDirection::Auto)]
    direction: CaptureDirection,
    /// The number of rows to print of each ROWS message.
    #[arg(long, value_name = "N", default_value_t = 10)]
    rows: usize,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CaptureDirection {
    /// Detected from the first bytes.
    Auto,
    /// From the client.
    Requests,
    /// From the server.
    Replies,
}

pub(crate) fn run(command: &Wire) -> Result<()> {
    match command {
        Wire::Decode(decode) => decode_capture(decode),
    }
}

fn decode_capture(decode: &Decode) -> Result<()> {
    let capture = if decode.capture.as_os_str() == "-" {
        let read = CAPTURE_LIMIT.read(io::stdin().lock());
        read.context("read the capture from stdin")?
    } else {
        let read = whole_file::read(&decode.capture, CAPTURE_LIMIT);
        read.context(format_args!(
            "read the capture {}",
            decode.capture.display()
        ))?
    };
    let direction = match decode.direction {
        CaptureDirection::Auto => Direction::guess(&capture),
        CaptureDirection::Requests => Direction::Requests,
        CaptureDirection::Replies => Direction::Replies,
    };
    let mut out = io::stdout().lock();
    for entry in Trace::new(direction, capture.into(), decode.rows) {
        match writeln!(out, "{entry}") {
            Ok(()) => {}
            // The reader has closed the pipe, as `head` does.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => return Err(error).context("write the trace"),
        }
    }
    Ok(())
}
