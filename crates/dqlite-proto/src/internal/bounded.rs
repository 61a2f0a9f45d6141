//! Reads an input whole, up to a limit. The caller opens it, and names it in the error.
//!
//! The size that a file reports is no guard: pipes and devices have none, and may never end.

use std::io::{self, ErrorKind, Read};

/// The size of the largest valid input of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    mebibytes: u64,
}

impl Limit {
    /// Secrets, tokens, options, checksums, and the small files of a data directory.
    pub const SETTINGS: Self = Self::mebibytes(1);
    /// Certificates and keys. The bundle of a system has hundreds of certificates.
    pub const CERTIFICATES: Self = Self::mebibytes(16);
    /// Files with an entry for each database or revoked name.
    pub const LIST: Self = Self::mebibytes(128);

    /// A limit for another kind of input.
    pub const fn mebibytes(mebibytes: u64) -> Self {
        Self { mebibytes }
    }

    /// The limit in bytes.
    pub const fn bytes(self) -> u64 {
        self.mebibytes.saturating_mul(1 << 20)
    }

    /// Reads to the end. A larger input is an error of kind `FileTooLarge`.
    pub fn read(self, input: impl Read) -> io::Result<Vec<u8>> {
        let mut input = input.take(self.bytes());
        let mut content = Vec::new();
        input.read_to_end(&mut content)?;

        // One more byte in `content` would double its capacity.
        if input.limit() == 0 && io::copy(&mut input.into_inner().take(1), &mut io::sink())? > 0 {
            let text = format!("larger than the limit of {} MiB", self.mebibytes);
            return Err(io::Error::new(ErrorKind::FileTooLarge, text));
        }
        Ok(content)
    }

    /// The same for UTF-8.
    pub fn read_text(self, input: impl Read) -> io::Result<String> {
        String::from_utf8(self.read(input)?)
            .map_err(|_| io::Error::new(ErrorKind::InvalidData, "the text is not valid UTF-8"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_may_reach_the_limit_but_not_exceed_it() {
        let read = |bytes| Limit::SETTINGS.read(io::repeat(b'x').take(bytes));
        assert_eq!(read(1 << 20).unwrap().len(), 1 << 20);
        for bytes in [(1 << 20) + 1, u64::MAX] {
            let error = read(bytes).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::FileTooLarge);
            assert_eq!(error.to_string(), "larger than the limit of 1 MiB");
        }
    }
}
