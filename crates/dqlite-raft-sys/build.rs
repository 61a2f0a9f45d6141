//! Links libdqlite statically. The linker takes only raft from libdqlite.

use std::env;

use dqlite_build::{Library, link};

fn main() {
    let libdqlite = link(Library::Dqlite);
    if env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|library| library == "musl") {
        println!("cargo::rerun-if-changed=src/musl.c");
        cc::Build::new().file("src/musl.c").compile("dqlite-musl");
    }

    let version = libdqlite.version;
    println!("cargo::rustc-env=DQLITE_LIBDQLITE_VERSION={version}");
}
