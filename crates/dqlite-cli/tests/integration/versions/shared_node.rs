//! A program of this version joins the shared node of the released commit.

use std::process::{Child, Command};
use std::time::Duration;
use std::{env, fs};

use dqlite::Node;
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{ports, raw_client};

use crate::fixtures::trio::TIMEOUT;

/// A program that ends with its test.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

mod upgrade {
    use super::*;

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_node_drops_the_removed_options_that_a_released_supervisor_passes_on() {
        let released = env::var("DQLITE_RELEASED_EXECUTABLE").unwrap();
        let directory = tempfile::tempdir().unwrap();
        let (file, data_dir) = (
            directory.path().join("node.toml"),
            directory.path().join("n"),
        );
        let address = ports::free_address().unwrap();
        let options = format!(
            "address = '{address}'\ndata_dir = '{}'\nexecutable = '{released}'\nshared = true\n\
             shared_linger = 0\ngroup_commit = false\nleader_probe_limit = 3\n\
             slow_statement_ms = 7000\n",
            data_dir.display()
        );
        fs::write(&file, options).unwrap();
        let _old = Program(
            Command::new(released)
                .arg("serve")
                .arg(file)
                .spawn()
                .unwrap(),
        );
        await_that("the released node", || raw_client::leader(&address)).unwrap();

        let node = Node::builder(&address, data_dir)
            .executable(env!("CARGO_BIN_EXE_dqlite"))
            .shared(true)
            .shared_linger(Duration::ZERO)
            .start()
            .unwrap();
        node.wait_ready(TIMEOUT).unwrap();

        let status = node.status(TIMEOUT).unwrap();
        assert_eq!(status["node"]["version"], env!("CARGO_PKG_VERSION"));
        assert_eq!(status["settings"]["slow_statement_ms"], 7000);
    }
}
