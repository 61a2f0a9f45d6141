//! Links Debian's SQLite statically, for rusqlite.

fn main() {
    dqlite_build::link(dqlite_build::Library::Sqlite);
}
