//! The sqlx driver and the embedded executable, as a program uses them.

mod driver;
mod migrations;
mod service;
mod types;

use dqlite::testing::TestNode;
use sqlx_dqlite::DqlitePool;

fn url(node: &TestNode) -> String {
    format!("dqlite://{}/app", node.address())
}

/// A pool of a new node, with the table `t`.
async fn start() -> (TestNode, DqlitePool) {
    let node = TestNode::start().unwrap();
    let pool = DqlitePool::connect(&url(&node)).await.unwrap();
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE)";
    sqlx::query(create).execute(&pool).await.unwrap();
    (node, pool)
}
