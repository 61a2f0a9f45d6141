//! Sets the link arguments of `dqlite-raft`, collects the licences, and finds the header for
//! `engine install --header`.

use std::fs::{self, File};
use std::path::PathBuf;
use std::{env, io};

use dqlite_build::Library;

fn main() -> io::Result<()> {
    // The feature `embedded` of the crate `dqlite` finds the version by this heading.
    let heading = concat!(
        "Licences of dqlite ",
        env!("CARGO_PKG_VERSION"),
        "\n\nIts own code is under MIT OR Apache-2.0.\n\n"
    );
    let directory = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    let text = heading.to_owned() + &dqlite_build::LICENSES.join("\n");
    fs::write(directory.join("licenses.txt"), text)?;
    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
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
