//! Nodes and their administration.
//!
//! | module | holds |
//! |---|---|
//! | `admin` | cluster administration |
//! | `cluster_yaml` | the file that lists the members |
//! | `node` | supervised nodes |

pub(crate) mod admin;
pub(crate) mod cluster_yaml;
pub(crate) mod node;
