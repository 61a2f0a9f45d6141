//! `NodeBuilder`: the options of a node that is not started yet.

mod methods;

use std::path::Path;

use dqlite_control::options::all;
use dqlite_control::{App, Options};
use serde_json::Value;

use crate::checked_options::{CheckedOptions, Owner};
use crate::node::Node;
use crate::node_error::NodeError;

/// Sets the options of a node; made by [`Node::builder`].
///
/// Each option has a method. [`option`](Self::option) sets an option by its name, which is the same
/// in Python. [`build`](Self::build) checks all options together.
///
/// ```
/// use std::time::Duration;
///
/// let node = dqlite::Node::builder("127.0.0.1:9001", "data/n1")
///     .voters(5)
///     .statement_timeout(Duration::from_secs(30))
///     .build()
///     .unwrap();
/// assert_eq!(node.address(), "127.0.0.1:9001");
/// ```
///
/// # Options
///
#[doc = include_str!("options.md")]
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `build` or `start` is called"]
pub struct NodeBuilder {
    options: Options,
    app: Option<App>,
    owner: Owner,
}

impl NodeBuilder {
    pub(crate) fn new(address: String, data_dir: &Path) -> Self {
        let builder = Self {
            options: Options::new(),
            app: None,
            owner: Owner::Program,
        };
        builder
            .option("address", address)
            .path("data_dir", data_dir)
    }

    /// Returns the names of all options.
    ///
    /// ```
    /// let mut names = dqlite::NodeBuilder::option_names();
    /// assert!(names.any(|name| name == "network_latency_ms"));
    /// ```
    pub fn option_names() -> impl Iterator<Item = &'static str> {
        all().map(|option| option.name)
    }

    /// Sets an option by name. `null` means the default.
    pub fn option(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.options.insert(name.to_owned(), value.into());
        self
    }

    /// Sets several options by name.
    pub fn options(mut self, options: Options) -> Self {
        self.options.extend(options);
        self
    }

    /// Sets the name and version of the application, for the log of the node.
    pub fn app(mut self, name: &str, version: &str) -> Self {
        self.app = Some(App {
            pid: std::process::id(),
            name: name.to_owned(),
            version: version.to_owned(),
        });
        self
    }

    /// For the Python package: makes this the node of an [`Embedding`](crate::Embedding).
    #[doc(hidden)]
    pub fn embedded(mut self) -> Self {
        self.owner = Owner::Embedding;
        self.option("shared", true)
    }

    /// Checks the options. Starts no process and accesses no file. [`NodeError::Config`] lists all
    /// invalid options.
    pub fn build(self) -> Result<Node, NodeError> {
        let mut options = CheckedOptions::new(self.options, self.app)?;
        options.owner = self.owner;
        Ok(Node::new(options))
    }

    /// Builds the node and starts it: see [`Node::start`].
    pub fn start(self) -> Result<Node, NodeError> {
        let node = self.build()?;
        node.start()?;
        Ok(node)
    }

    fn path(self, name: &str, path: impl AsRef<Path>) -> Self {
        self.option(name, path_value(path))
    }
}

/// The messages to the node are UTF-8, so `build` must reject any other path: it is stored as a
/// list of bytes, which is not valid.
pub(crate) fn path_value(path: impl AsRef<Path>) -> Value {
    let path = path.as_ref();
    let bytes = || path.as_os_str().as_encoded_bytes().into();
    path.to_str().map_or_else(bytes, Value::from)
}
