//! The format of go-dqlite's `cluster.yaml`, read by the Rust client.

use dqlite_client::node_store::parse_yaml;
use dqlite_proto::NodeInfo;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::cluster::admin::role_number;

/// Parses the content of a file into id, address and role of each node.
#[pyfunction]
pub(crate) fn parse_cluster_yaml(text: &[u8]) -> PyResult<Vec<(u64, String, u8)>> {
    let text = std::str::from_utf8(text)
        .map_err(|error| PyValueError::new_err(format!("it is not UTF-8: {error}")))?;
    let nodes = parse_yaml(text).map_err(|error| PyValueError::new_err(error.to_string()))?;
    let fields = |node: NodeInfo| (node.id, node.address, role_number(node.role));
    Ok(nodes.into_iter().map(fields).collect())
}
