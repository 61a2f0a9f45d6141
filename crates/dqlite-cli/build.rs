//! Sets the link arguments of `dqlite-raft`, and finds the header for `engine install --header`.

use std::fs::File;
use std::io;

use dqlite_build::Library;

fn main() -> io::Result<()> {
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        return Ok(());
    }
    dqlite_build::wrap_replaced_functions();
    let libdqlite = dqlite_build::unpack(Library::Dqlite);
    let header = libdqlite.directory.join("dqlite.h");
    // A library from DQLITE_LIB_DIR comes without one.
    File::options().create(true).append(true).open(&header)?;
    println!("cargo::rustc-env=DQLITE_HEADER={}", header.display());
    Ok(())
}
