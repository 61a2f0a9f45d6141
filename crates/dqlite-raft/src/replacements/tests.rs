//! Compares each replacement with libdqlite's own function.

use std::ffi::CString;
use std::io::Read as _;
use std::os::fd::FromRawFd as _;
use std::os::unix::fs::FileExt as _;

use lz4_sys as _;

use super::*;
use crate::interface::Content;

unsafe extern "C" {
    fn __real_byteCrc32(bytes: *const u8, len: usize, initial: u32) -> u32;
    fn __real_UvFsMakeCompressedFile(
        directory: *const c_char,
        name: *const c_char,
        buffers: *const sys::raft_buffer,
        count: c_uint,
        errmsg: *mut c_char,
    ) -> c_int;
    fn __real_UvFsReadCompressedFile(
        directory: *const c_char,
        name: *const c_char,
        content: *mut sys::raft_buffer,
        errmsg: *mut c_char,
    ) -> c_int;
}

struct Bytes(Vec<u8>);

impl Content for Bytes {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    fn parts(&self) -> Box<dyn Iterator<Item = &[u8]> + '_> {
        Box::new(self.0.chunks(4096))
    }
}

/// Several blocks of LZ4, of which some can be compressed.
fn sample() -> Bytes {
    let byte = |at: usize| {
        if (at / 100_000).is_multiple_of(2) {
            fastrand::u8(..)
        } else {
            7
        }
    };
    Bytes((0..700_000).map(byte).collect())
}

fn c_path(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).unwrap()
}

#[test]
fn the_checksum_equals_the_original() {
    let Bytes(bytes) = sample();
    for len in (0..70).chain([4096, 99_999]) {
        let (first, initial) = (bytes[len % 7..].as_ptr(), fastrand::u32(..));
        // SAFETY: the sample has so many bytes.
        let (ours, theirs) = unsafe {
            (
                __wrap_byteCrc32(first, len, initial),
                __real_byteCrc32(first, len, initial),
            )
        };
        assert_eq!(ours, theirs, "{len} bytes");
    }
}

#[test]
fn a_filled_segment_has_the_size_and_the_zeros_of_the_original() {
    const BYTES: usize = 600 << 10;
    let directory = tempfile::tempdir().unwrap();
    let (place, path) = (c_path(directory.path()), directory.path().join("open-1"));
    let (mut file, mut errmsg) = (0, [0; sys::RAFT_ERRMSG_BUF_SIZE]);
    // SAFETY: two texts, and places for a descriptor, which nobody else has, and for a message.
    let file = unsafe {
        let (name, errmsg) = (c"open-1".as_ptr(), errmsg.as_mut_ptr());
        let code =
            __wrap_UvFsAllocateFile(place.as_ptr(), name, BYTES, &raw mut file, true, errmsg);
        assert_eq!(code, 0, "{}", memory::string(errmsg));
        File::from_raw_fd(file)
    };
    let original = std::fs::read(&path).unwrap();
    assert_eq!(original.len(), BYTES);
    file.write_all_at(b"this must go", BYTES as u64 - 12)
        .unwrap();
    segment_file::fill(&path, BYTES, write_out, || false).unwrap();
    assert!(std::fs::read(&path).unwrap().ends_with(b"this must go"));
    segment_file::fill(&path, BYTES, write_out, || true).unwrap();
    assert!(std::fs::read(&path).unwrap() == original);
}

#[test]
fn only_the_original_leaves_the_lists_unset_if_it_fails() {
    let are_null = [__real_UvList, __wrap_UvList].map(|list| {
        let (mut lists, mut counts) = ([ptr::dangling_mut(); 2], [0; 2]);
        let ([snapshots, segments], [first, second]) = (&mut lists, &mut counts);
        let mut errmsg = [0; sys::RAFT_ERRMSG_BUF_SIZE];
        let (absent, errmsg) = (c"".as_ptr(), errmsg.as_mut_ptr());
        // SAFETY: a text, and places for all results.
        let code = unsafe { list(absent, snapshots, first, segments, second, errmsg) };
        assert_eq!(code, sys::RAFT_IOERR);
        lists.map(<*mut c_void>::is_null)
    });
    assert_eq!(are_null, [[false; 2], [true; 2]]);
}

#[test]
fn a_start_closes_a_segment_or_fails_as_with_the_original() {
    for close in [
        __real_UvFsTruncateAndRenameFile,
        __wrap_UvFsTruncateAndRenameFile,
    ] {
        let directory = tempfile::tempdir().unwrap();
        let (place, mut errmsg) = (c_path(directory.path()), [0; sys::RAFT_ERRMSG_BUF_SIZE]);
        std::fs::write(directory.path().join("open-1"), "used, unused").unwrap();
        // SAFETY: three texts, and a place for a message.
        let codes = [c"absent/1-2", c"1-2"].map(|closed| unsafe {
            let (open, errmsg) = (c"open-1".as_ptr(), errmsg.as_mut_ptr());
            close(place.as_ptr(), 4, open, closed.as_ptr(), errmsg)
        });
        assert_eq!(codes, [sys::RAFT_IOERR, 0]);
        assert_eq!(
            std::fs::read(directory.path().join("1-2")).unwrap(),
            b"used"
        );
    }
}

#[test]
fn the_original_reads_our_snapshot() {
    let (directory, sample) = (tempfile::tempdir().unwrap(), sample());
    snapshot_file::write((directory.path(), "file"), &sample, true, write_out).unwrap();
    let (mut read, mut errmsg) = (Buffer::EMPTY.into_raw(), [0; sys::RAFT_ERRMSG_BUF_SIZE]);
    let directory = c_path(directory.path());
    // SAFETY: two texts, and places for the content and for a message.
    let read = unsafe {
        let (name, errmsg) = (c"file".as_ptr(), errmsg.as_mut_ptr());
        let code = __real_UvFsReadCompressedFile(directory.as_ptr(), name, &raw mut read, errmsg);
        assert_eq!(code, 0, "{}", memory::string(errmsg));
        Buffer::from_raw(read)
    };
    assert!(read.bytes() == sample.0);
}

#[test]
fn we_read_the_original_snapshot_and_notice_damage() {
    let (directory, sample) = (tempfile::tempdir().unwrap(), sample());
    let (buffer, mut errmsg) = (Buffer::of(&sample), [0; sys::RAFT_ERRMSG_BUF_SIZE]);
    let (place, raw) = (c_path(directory.path()), buffer.as_raw());
    // SAFETY: two texts, one buffer, and a place for a message.
    let code = unsafe {
        let (name, errmsg) = (c"file".as_ptr(), errmsg.as_mut_ptr());
        __real_UvFsMakeCompressedFile(place.as_ptr(), name, &raw const raw, 1, errmsg)
    };
    assert_eq!(code, 0);
    let file = directory.path().join("file");
    let read = || {
        let mut bytes = Vec::new();
        snapshot_file::open(&file)?
            .read_to_end(&mut bytes)
            .map(|_| bytes)
    };
    assert!(read().unwrap() == sample.0);
    let mut damaged = std::fs::read(&file).unwrap();
    damaged[50_000] ^= 1;
    std::fs::write(&file, damaged).unwrap();
    assert!(read().is_err());
}

#[test]
fn only_the_original_records_a_step_for_the_crash_trace() {
    #[repr(C)]
    struct Step {
        file: *const c_char,
        line: c_uint,
        function: *const c_char,
        format: *const c_char,
    }
    unsafe extern "C" {
        fn __real_dqlite_crash_trace(step: *const c_void, count: usize, arguments: *const c_void);
        fn dqlite_print_crash_trace(descriptor: c_int);
    }
    let [original, ours] = [c"by the original", c"by ours"].map(|text| {
        let step = Step {
            file: c"file".as_ptr(),
            line: 1,
            function: c"function".as_ptr(),
            format: text.as_ptr(),
        };
        ptr::from_mut(Box::leak(Box::new(step))).cast::<c_void>()
    });
    let output = tempfile::NamedTempFile::new().unwrap();
    __wrap_dqlite_crash_trace(ours, 0, ours);
    // SAFETY: a step without arguments that is never freed, and an open file. Nothing has `ours`.
    unsafe {
        __real_dqlite_crash_trace(original, 0, original);
        dqlite_print_crash_trace(output.as_raw_fd());
        drop(Box::from_raw(ours.cast::<Step>()));
    }
    let trace = std::fs::read_to_string(output).unwrap();
    assert!(trace.contains("by the original") && !trace.contains("by ours"));
}
