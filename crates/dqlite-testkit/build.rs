//! Builds the unmodified node and its log: small C programs with Debian's static libraries.
//! Also links SQLite into the programs `workload` and `chaos`.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use dqlite_build::Library;

/// Each library stands before those that it needs.
const LIBRARIES: [Library; 5] = [
    Library::Dqlite,
    Library::Uv,
    Library::Sqlite,
    Library::Lz4,
    Library::Xxhash,
];

fn main() {
    let archives = LIBRARIES.map(|library| {
        let archive = dqlite_build::unpack(library)
            .directory
            .join(library.archive());
        if matches!(library, Library::Sqlite) {
            // Only these programs run SQLite themselves, so the users of the crate do not link it.
            for argument in [
                &archive.to_string_lossy(),
                dqlite_build::NO_RELAXATION,
                "-lm",
                "-lc",
            ] {
                println!("cargo::rustc-link-arg-bin=workload={argument}");
                println!("cargo::rustc-link-arg-bin=chaos={argument}");
            }
        }
        archive
    });
    compile("host", &archives);
    compile("log", &archives);
}

fn compile(name: &str, archives: &[PathBuf]) {
    let sources = [name, "stand_ins"].map(|it| format!("src/stock_cluster/{it}.c"));
    for source in &sources {
        println!("cargo::rerun-if-changed={source}");
    }
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    let program = Path::new(&out).join(format!("stock-{name}"));
    let mut compiler = Command::new(env::var("CC").unwrap_or_else(|_| "cc".into()));
    compiler.args(["-std=gnu99", "-O1", "-Wall", "-Werror", "-o"]);
    compiler.arg(&program).args(sources);
    // libdqlite refers weakly to the function that reports a failed assertion.
    compiler.args([dqlite_build::NO_RELAXATION, "-Wl,--undefined=dqlite_fail"]);
    let status = compiler
        .args(archives)
        .args(["-lm", "-ldl", "-pthread"])
        .status();
    assert!(
        status.as_ref().is_ok_and(ExitStatus::success),
        "{compiler:?}: {status:?}"
    );
    let name = name.to_uppercase();
    println!("cargo::rustc-env=DQLITE_STOCK_{name}={}", program.display());
}
