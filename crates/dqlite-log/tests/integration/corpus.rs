//! Replays what the fuzzers have found worth keeping.

use std::fs;
use std::path::Path;

#[path = "../../../../fuzz/src/log.rs"]
mod fuzz;

#[test]
fn corpora_of_the_fuzzers_break_no_promise() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus");
    for (target, run) in [
        ("loader", fuzz::loader as fn(&[u8])),
        ("messages", fuzz::messages),
    ] {
        for file in fs::read_dir(root.join(target)).unwrap() {
            run(&fs::read(file.unwrap().path()).unwrap());
        }
    }
}
