//! Programs that run an upstream libdqlite: the locked version, and the old one of this machine.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The program with the same static library that our nodes link.
pub fn program() -> PathBuf {
    env!("DQLITE_STOCK_HOST").into()
}

/// The root of the checkout.
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_owned()
}

/// Unpacks Debian packages into `directory`, with the machine's apt client and without installing
/// them. Returns a program that runs the libdqlite among them.
pub fn unpack(packages: &[&str], directory: &Path) -> io::Result<PathBuf> {
    run(Command::new("apt-get")
        .arg("download")
        .args(packages)
        .current_dir(directory))?;
    let mut libraries = None;
    for entry in fs::read_dir(directory)? {
        let package = entry?.path();
        if package
            .extension()
            .is_some_and(|extension| extension == "deb")
        {
            run(Command::new("dpkg-deb")
                .arg("-x")
                .args([&package, directory]))?;
        }
    }
    for entry in fs::read_dir(directory.join("usr/lib"))? {
        libraries = Some(entry?.path());
    }
    let libraries = libraries.ok_or_else(|| io::Error::other("the packages hold no library"))?;
    let program = directory.join("stock-host");
    run(Command::new("cc")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/stock_cluster/host.c"))
        .arg(libraries.join("libdqlite.so.0"))
        // Unlike RUNPATH, RPATH also serves the libraries that libdqlite needs.
        .arg(format!(
            "-Wl,--disable-new-dtags,-rpath={}",
            libraries.display()
        ))
        .args(["-pthread", "-o"])
        .arg(&program))?;
    Ok(program)
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(io::Error::other(format!("{command:?}: {said}")))
}
