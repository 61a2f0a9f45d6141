//! A snapshot that is spread over time, and the removal of the files that it replaces.

use std::fs;
use std::path::Path;
use std::sync::Mutex;

use dqlite_log::snapshot::{self, Content as _, FullSpeed, Pace, PacedContent, Stage};
use dqlite_log::{Directory as _, Position, SystemDirectory};

use crate::history::write_snapshot;

const OLD_SEGMENT: &str = "0000000000000001-0000000000000004";
const SEGMENT_BYTES: usize = 2 << 20;

/// Always has time, and calls a function in place of each rest.
struct Leisurely<F>(Mutex<F>);

impl<F: FnMut(f64) + Send> Pace for Leisurely<F> {
    fn is_ahead(&self, _: f64) -> bool {
        true
    }

    fn rest(&self, done: f64) {
        self.0.lock().unwrap()(done);
    }
}

fn with_old_segment(path: &Path) -> SystemDirectory {
    fs::write(path.join(OLD_SEGMENT), vec![7; SEGMENT_BYTES]).unwrap();
    let directory = SystemDirectory::at(path).unwrap();
    write_snapshot(&directory, Position { term: 1, index: 9 }).unwrap();
    directory
}

#[test]
fn content_is_the_same_with_a_rest_after_each_piece() {
    struct Pages;
    impl snapshot::Content for Pages {
        fn size(&self) -> u64 {
            1 << 20
        }

        fn write_to(&self, output: &mut dyn std::io::Write) -> std::io::Result<()> {
            (0..=u8::MAX).try_for_each(|byte| output.write_all(&[byte; 4096]))
        }
    }

    let mut rests = Vec::new();
    let whole = Leisurely(Mutex::new(|done| rests.push(done)));
    let paced = PacedContent {
        content: &Pages,
        pace: &Stage::new(&whole, 0.5..1.0),
    };

    assert!(paced.to_bytes().unwrap() == Pages.to_bytes().unwrap());
    assert_eq!(rests, [0.625, 0.75, 0.875]);
}

#[test]
fn old_file_loses_its_name_and_then_shrinks_in_steps() {
    let folder = tempfile::tempdir().unwrap();
    let directory = with_old_segment(folder.path());
    let path = folder.path().join(OLD_SEGMENT);
    let watched = fs::File::open(&path).unwrap();

    let mut kibibytes = Vec::new();
    let pace = Leisurely(Mutex::new(|_| {
        assert!(!path.exists());
        kibibytes.push(watched.metadata().unwrap().len() >> 10);
    }));
    snapshot::remove_old_files(&directory, 5, &pace).unwrap();

    assert_eq!(kibibytes, [1536, 1024, 512, 0]);
}

#[test]
fn old_file_goes_at_once_if_somebody_waits() {
    let folder = tempfile::tempdir().unwrap();
    let directory = with_old_segment(folder.path());
    let watched = fs::File::open(folder.path().join(OLD_SEGMENT)).unwrap();

    snapshot::remove_old_files(&directory, 5, &FullSpeed).unwrap();

    assert!(!directory.list().unwrap().contains(OLD_SEGMENT));
    assert_eq!(watched.metadata().unwrap().len(), SEGMENT_BYTES as u64);
}

#[test]
fn reader_of_an_old_file_gets_all_of_it() {
    let folder = tempfile::tempdir().unwrap();
    let directory = with_old_segment(folder.path());
    let reader = directory.open(OLD_SEGMENT).unwrap();

    snapshot::remove_old_files(&directory, 5, &Leisurely(Mutex::new(drop))).unwrap();

    assert!(!directory.list().unwrap().contains(OLD_SEGMENT));
    let mut bytes = vec![0; SEGMENT_BYTES];
    reader.read_at(&mut bytes, 0).unwrap();
    assert!(bytes == vec![7; SEGMENT_BYTES]);
}

#[test]
fn other_name_of_an_old_file_keeps_all_of_it() {
    for is_symbolic in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let directory = with_old_segment(folder.path());
        let (path, copy) = (folder.path().join(OLD_SEGMENT), folder.path().join("copy"));
        if is_symbolic {
            fs::rename(&path, &copy).unwrap();
            std::os::unix::fs::symlink(&copy, &path).unwrap();
        } else {
            fs::hard_link(&path, &copy).unwrap();
        }

        snapshot::remove_old_files(&directory, 5, &Leisurely(Mutex::new(drop))).unwrap();

        assert!(!directory.list().unwrap().contains(OLD_SEGMENT));
        assert!(fs::read(copy).unwrap() == vec![7; SEGMENT_BYTES]);
    }
}
