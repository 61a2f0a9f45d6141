//! The data directory and the memory of a node: the page file, damage, and lack of space.

mod damage;
mod failing_disks;
mod memory_limit;
mod page_file;
mod unusable_directories;
