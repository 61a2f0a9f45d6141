//! Files of this machine: SQLite databases, their schemas and checks, and unfinished files.

pub(crate) mod database;
pub(crate) mod digest;
pub(crate) mod full_text;
pub(crate) mod header;
pub(crate) mod input;
pub(crate) mod integrity;
pub(crate) mod output;
pub(crate) mod partial;
pub(crate) mod reader;
pub(crate) mod schema;
pub(crate) mod source;
pub(crate) mod space;
pub(crate) mod write_back;
