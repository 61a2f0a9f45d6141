//! Links Debian's SQLite statically, for rusqlite on Linux.

fn main() {
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        dqlite_build::link(dqlite_build::Library::Sqlite);
    }
}
