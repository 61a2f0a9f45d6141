//! Links libdqlite and libuv statically. The linker takes only raft from libdqlite.

use dqlite_build::{Library, link};

fn main() {
    let version = link(Library::Dqlite);
    link(Library::Uv);
    println!("cargo::rustc-env=DQLITE_LIBDQLITE_VERSION={version}");
}
