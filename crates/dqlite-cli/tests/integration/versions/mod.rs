//! Our nodes beside upstream nodes, go-dqlite and released commits.

mod go_dqlite;
mod mixed_clusters;
mod shared_node;
