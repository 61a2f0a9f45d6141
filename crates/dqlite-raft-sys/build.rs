//! Links libdqlite statically. The linker takes only raft from libdqlite.

use std::fs::File;
use std::{env, io};

use dqlite_build::{Library, link};

fn main() -> io::Result<()> {
    let libdqlite = link(Library::Dqlite);
    if env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|library| library == "musl") {
        println!("cargo::rerun-if-changed=src/musl.c");
        cc::Build::new().file("src/musl.c").compile("dqlite-musl");
    }

    let (version, header) = (libdqlite.version, libdqlite.directory.join("dqlite.h"));
    // A library from DQLITE_LIB_DIR comes without a header.
    File::options().create(true).append(true).open(&header)?;
    println!("cargo::rustc-env=DQLITE_LIBDQLITE_VERSION={version}");
    println!("cargo::rustc-env=DQLITE_HEADER={}", header.display());
    Ok(())
}
