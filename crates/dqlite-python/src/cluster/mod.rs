//! Nodes and their administration.
//!
//! | module | holds |
//! |---|---|
//! | `admin` | cluster administration |
//! | `cluster_yaml` | the file that lists the members |
//! | `embedding` | this machine's place among the members |
//! | `node` | supervised nodes |

pub(crate) mod admin;
pub(crate) mod cluster_yaml;
pub(crate) mod embedding;
pub(crate) mod node;
