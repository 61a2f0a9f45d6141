//! Rewrites `packages.lock` with the versions that Debian has today.
//!
//! With `--check`, it changes nothing, and fails if a move is due.

use std::path::Path;
use std::process::ExitCode;
use std::{env, fs, process};

use dqlite_build::{PinMove, Result, Search};

fn main() -> ExitCode {
    let only_checks = match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => false,
        [argument] if argument == "--check" => true,
        _ => {
            eprintln!("usage: move-pins [--check]");
            return ExitCode::from(2);
        }
    };

    let scratch = env::temp_dir().join(format!("dqlite-pins-{}", process::id()));
    let moved = move_pins(&Search::from_environment(&scratch), only_checks);
    let _ = fs::remove_dir_all(scratch);
    if let Err(error) = moved {
        eprintln!("{error}\npackages.lock is unchanged.");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn move_pins(search: &Search, only_checks: bool) -> Result<()> {
    fs::create_dir(&search.scratch)?;
    let planned = PinMove::plan(search)?;
    if planned.changes.is_empty() {
        eprintln!("The pins are the versions that the mirror has.");
        return Ok(());
    }

    eprintln!("{}", planned.changes.join("\n"));
    if only_checks {
        return Err("The pins are behind the mirror: run `make move-pins`.".into());
    }

    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("packages.lock");
    let partial = file.with_extension("new");
    fs::write(&partial, planned.checked_text(search)?)?;
    fs::rename(partial, file)?;
    Ok(())
}
