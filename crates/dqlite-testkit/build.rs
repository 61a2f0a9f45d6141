//! Builds the unmodified node: a small C program and Debian's static libraries, nothing replaced.
//! Also links SQLite into the program `workload`.

use std::env;
use std::path::Path;
use std::process::{Command, ExitStatus};

use dqlite_build::Library;

const SOURCES: [&str; 2] = ["src/stock_cluster/host.c", "src/stock_cluster/stand_ins.c"];
/// Each library stands before those that it needs.
const LIBRARIES: [Library; 5] = [
    Library::Dqlite,
    Library::Uv,
    Library::Sqlite,
    Library::Lz4,
    Library::Xxhash,
];

fn main() {
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
    }
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    let program = Path::new(&out).join("stock-host");
    let mut compiler = Command::new(env::var("CC").unwrap_or_else(|_| "cc".into()));
    compiler.args(["-std=gnu99", "-O1", "-Wall", "-Werror", "-o"]);
    compiler.arg(&program).args(SOURCES);
    // libdqlite refers weakly to the function that reports a failed assertion.
    compiler.args([dqlite_build::NO_RELAXATION, "-Wl,--undefined=dqlite_fail"]);
    for library in LIBRARIES {
        let directory = dqlite_build::unpack(library).directory;
        let archive = directory.join(library.archive());
        if matches!(library, Library::Sqlite) {
            // Only this program runs SQLite itself, so the users of the crate do not link it.
            for argument in [
                &archive.to_string_lossy(),
                dqlite_build::NO_RELAXATION,
                "-lm",
                "-lc",
            ] {
                println!("cargo::rustc-link-arg-bin=workload={argument}");
            }
        }
        compiler.arg(archive);
    }
    let status = compiler.args(["-lm", "-ldl", "-pthread"]).status();
    assert!(
        status.as_ref().is_ok_and(ExitStatus::success),
        "{compiler:?}: {status:?}"
    );
    println!("cargo::rustc-env=DQLITE_STOCK_HOST={}", program.display());
}
