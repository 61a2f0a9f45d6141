//! Links the raft of Canonical's libdqlite, and declares its interface.

mod compat;
