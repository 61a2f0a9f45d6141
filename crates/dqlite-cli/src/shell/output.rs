//! Where results go: stdout, a file, or a pager. Only this module writes to stdout.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dqlite_client::internal::platform;

use crate::cli::failure::{Context as _, Result};
use crate::cli::terminal_text::escaped;
use crate::system::{self, DEFAULT_PAGER};

const BUFFER_BYTES: usize = 64 << 10;

/// The current destination.
#[derive(Debug)]
pub(crate) struct Output {
    file: Option<OutputFile>,
    is_terminal: bool,
    /// Shows long results in a pager, on a terminal.
    pub(crate) has_pager: bool,
}

#[derive(Debug)]
pub(crate) struct OutputFile {
    path: PathBuf,
    writer: BufWriter<File>,
    /// Only for the next result.
    is_once: bool,
}

/// The size of the terminal in columns and lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) columns: usize,
    pub(crate) lines: usize,
}

impl Output {
    pub(crate) fn new() -> Self {
        let is_terminal = io::stdout().is_terminal();
        Self {
            file: None,
            is_terminal,
            has_pager: is_terminal && io::stdin().is_terminal(),
        }
    }

    /// The size of the terminal, if results go to one.
    pub(crate) fn terminal(&self) -> Option<Size> {
        let is_shown = self.is_terminal && self.file.is_none();
        is_shown.then(terminal_size)
    }

    /// Writes further results to a new file.
    pub(crate) fn open_file(&mut self, path: &Path, is_once: bool) -> Result<()> {
        self.close_file()?;
        let file = if is_stream(path) {
            system::open_stream(path)
        } else {
            let mut options = platform::private_file();
            options.append(true).create_new(true).open(path)
        };
        let file = file.context(format_args!("write {}", path.display()))?;
        self.file = Some(OutputFile {
            path: path.to_owned(),
            writer: BufWriter::with_capacity(BUFFER_BYTES, file),
            is_once,
        });
        Ok(())
    }

    /// Writes further results to stdout again.
    pub(crate) fn close_file(&mut self) -> Result<()> {
        let Some(mut file) = self.file.take() else {
            return Ok(());
        };
        let written = file.writer.flush();
        written.context(format_args!("write {}", file.path.display()))
    }

    /// The name of the destination.
    pub(crate) fn name(&self) -> String {
        let path = self.file.as_ref().map(|file| file.path.display());
        path.map_or_else(|| "stdout".to_owned(), |path| path.to_string())
    }

    /// Starts a result. Call [`Writer::finish`] at its end.
    pub(crate) fn start(&mut self) -> Writer<'_> {
        let size = self.terminal();
        match &mut self.file {
            Some(file) => Writer::File(file),
            None => match size {
                Some(size) => Writer::Screen(Screen {
                    held: Vec::new(),
                    // The last line belongs to the prompt.
                    free_lines: self.has_pager.then(|| size.lines.saturating_sub(2)),
                    columns: size.columns.max(1),
                    pager: None,
                    partial: Vec::new(),
                }),
                None => Writer::Stdout(BufWriter::with_capacity(BUFFER_BYTES, io::stdout())),
            },
        }
    }

    /// Ends a destination that was for one result.
    pub(crate) fn end_result(&mut self) -> Result<()> {
        if self.file.as_ref().is_some_and(|file| file.is_once) {
            return self.close_file();
        }
        Ok(())
    }
}

/// Returns true for the files that exist, and lose nothing if they are written.
pub(crate) fn is_stream(path: &Path) -> bool {
    matches!(
        path.to_str(),
        Some("/dev/null" | "/dev/stdout" | "/dev/stderr")
    )
}

/// Receives one result.
pub(crate) enum Writer<'o> {
    File(&'o mut OutputFile),
    Stdout(BufWriter<io::Stdout>),
    Screen(Screen),
}

impl Writer<'_> {
    /// Shows what is held back, and waits for the end of the pager.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        match self {
            Self::Screen(screen) => screen.finish(),
            Self::File(_) | Self::Stdout(_) => Ok(()),
        }
    }

    /// Returns true if the user has closed the pager.
    pub(crate) fn is_pager(&self) -> bool {
        matches!(self, Self::Screen(Screen { pager: Some(_), .. }))
    }
}

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.writer.write(bytes),
            Self::Stdout(stdout) => stdout.write(bytes),
            Self::Screen(screen) => screen.show(bytes).map(|()| bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::File(file) => file.writer.flush(),
            Self::Stdout(stdout) => stdout.flush(),
            Self::Screen(_) => Ok(()),
        }
    }
}

/// A terminal. Control characters are escaped, because data must not command it.
pub(crate) struct Screen {
    /// What a pager would have to show, as long as it is not clear whether one is needed.
    held: Vec<u8>,
    /// The lines that are left before a pager starts; `None` without a pager.
    free_lines: Option<usize>,
    columns: usize,
    pager: Option<Child>,
    /// The beginning of a character whose end is still to come.
    partial: Vec<u8>,
}

impl Screen {
    fn show(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.partial.extend_from_slice(bytes);
        let complete = match std::str::from_utf8(&self.partial) {
            Err(error) if error.error_len().is_none() => error.valid_up_to(),
            _ => self.partial.len(),
        };
        let rest = self.partial.split_off(complete);
        let text =
            String::from_utf8_lossy(&std::mem::replace(&mut self.partial, rest)).into_owned();
        // Line ends of CSV are no commands.
        let text = escaped(&text.replace("\r\n", "\n")).into_owned();
        if let Some(pager) = &mut self.pager {
            return write_to(pager, text.as_bytes());
        }
        let Some(free) = self.free_lines else {
            return io::stdout().write_all(text.as_bytes());
        };
        let lines = text.split_inclusive('\n');
        let used: usize = lines.map(|line| line.len() / self.columns + 1).sum();
        self.held.extend_from_slice(text.as_bytes());
        self.free_lines = free.checked_sub(used);
        if self.free_lines.is_none() {
            let held = std::mem::take(&mut self.held);
            match start_pager() {
                Some(mut pager) => {
                    let written = write_to(&mut pager, &held);
                    self.pager = Some(pager);
                    return written;
                }
                None => return io::stdout().write_all(&held),
            }
        }
        Ok(())
    }

    fn finish(self) -> io::Result<()> {
        if let Some(mut pager) = self.pager {
            drop(pager.stdin.take());
            pager.wait()?;
            return Ok(());
        }
        let mut out = io::stdout();
        out.write_all(&self.held)?;
        out.flush()
    }
}

fn write_to(pager: &mut Child, bytes: &[u8]) -> io::Result<()> {
    match &mut pager.stdin {
        Some(stdin) => stdin.write_all(bytes),
        None => Err(io::ErrorKind::BrokenPipe.into()),
    }
}

/// Starts `$PAGER`. Returns `None` if there is none.
fn start_pager() -> Option<Child> {
    let command = std::env::var("PAGER").unwrap_or_else(|_| DEFAULT_PAGER.to_owned());
    if command.trim().is_empty() || command == "cat" {
        return None;
    }
    let (shell, option) = system::SHELL;
    let mut pager = Command::new(shell);
    pager.args([option, &command]).stdin(Stdio::piped());
    pager.spawn().ok()
}

pub(crate) fn terminal_size() -> Size {
    let size = terminal_size::terminal_size_of(io::stdout());
    size.map_or(
        Size {
            columns: 80,
            lines: 24,
        },
        |(columns, lines)| Size {
            columns: columns.0.into(),
            lines: lines.0.into(),
        },
    )
}
