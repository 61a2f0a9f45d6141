//! Data that enters or leaves a cluster: imports, exports, backups, restores and copies.

mod import_and_backup;
mod whole_databases;
