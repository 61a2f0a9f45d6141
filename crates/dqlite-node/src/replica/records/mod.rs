//! What a node records about its cluster, beside the users' databases.

pub(crate) mod archive_table;
pub(crate) mod archive_times;
pub(crate) mod cluster_id_file;
pub(crate) mod internal_database;
pub(crate) mod known_members;
pub(super) mod last_backups;
pub(crate) mod member_directories;
pub(crate) mod revocation_table;
