//! Finds the executable `dqlite` for the feature `embedded`, and checks that it fits.
//!
//! A stable cargo cannot build the executable as a dependency. A second cargo within this script
//! would ignore the lock file, the vendored crates and the offline mode of the program.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

const VARIABLE: &str = "DQLITE_EXECUTABLE";
/// The first line of `dqlite licenses`.
const HEADING: &str = concat!("Licences of dqlite ", env!("CARGO_PKG_VERSION"), "\n");
/// Where an ELF header names the processor, and the numbers of those that run nodes.
const MACHINE_OFFSET: usize = 18;
const MACHINES: [(&str, u8); 2] = [("x86_64", 62), ("aarch64", 183)];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var_os("CARGO_FEATURE_EMBEDDED").is_none() {
        return Ok(());
    }
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let code = match find().and_then(|path| check(&path).map(|()| path)) {
        Ok(path) => format!("include_bytes!({:?})", path.display().to_string()),
        Err(reason) => {
            // A file that does not exist makes cargo run this script again.
            println!("cargo::rerun-if-changed=no-executable");
            let text = format!(
                "the feature `embedded` needs the executable dqlite: {reason}. Install it from the \
                 source of this crate with `cargo install --locked dqlite-cli`, with the same \
                 --git or --path, or name its absolute path in {VARIABLE}"
            );
            format!("compile_error!({text:?})")
        }
    };
    let directory = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    fs::write(directory.join("executable.rs"), code)
}

fn find() -> Result<PathBuf, String> {
    if let Some(path) = env::var_os(VARIABLE).filter(|path| !path.is_empty()) {
        return Ok(path.into());
    }
    let cargo = env::var_os("CARGO_HOME").map(|home| Path::new(&home).join("bin"));
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = cargo.into_iter().chain(env::split_paths(&path));
    let mut places = directories.map(|directory| directory.join("dqlite"));
    let found = places.find(|place| place.is_absolute() && place.is_file());
    found.ok_or_else(|| "it is neither in cargo's directory nor in PATH".to_owned())
}

/// Reads the file instead of running it, because it may be for another processor.
fn check(path: &Path) -> Result<(), String> {
    let name = path.display();
    println!("cargo::rerun-if-changed={name}");
    let bytes = fs::read(path).map_err(|reason| format!("{name}: {reason}"))?;
    let target = env::var("CARGO_CFG_TARGET_ARCH").unwrap_or_default();
    let fits =
        |(arch, number): &(&str, u8)| *arch == target && bytes.get(MACHINE_OFFSET) == Some(number);
    if !bytes.starts_with(b"\x7fELF") || !MACHINES.iter().any(fits) {
        return Err(format!("{name} is not a Linux executable for {target}"));
    }
    if !String::from_utf8_lossy(&bytes).contains(HEADING) {
        return Err(format!(
            "{name} is not version {}",
            env!("CARGO_PKG_VERSION")
        ));
    }
    Ok(())
}
