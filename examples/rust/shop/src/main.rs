//! A web service with axum and sqlx in one file. Each instance runs a node of the cluster.
//!
//! ```sh
//! shop 0.0.0.0:8080 data h1:9001 h1:9001,h2:9001,h3:9001
//! curl -X PUT --json '{"item": "tea", "quantity": 2}' http://h1:8080/orders/4711
//! shop dqlite cluster status h1:9001
//! ```

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::put;
use axum::{Json, Router};
use dqlite::Node;
use serde::{Deserialize, Serialize};
use sqlx_dqlite::DqlitePool;
use tokio::net::TcpListener;

#[derive(Deserialize, Serialize, sqlx::FromRow)]
struct Order {
    item: String,
    quantity: i64,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == "dqlite") {
        let mut dqlite = Command::new(dqlite::embedded_executable()?);
        return Err(dqlite.arg0("dqlite").args(&arguments[1..]).exec().into());
    }
    let [http, directory, address, cluster] = &arguments[..] else {
        return Err("usage: shop HTTP_ADDRESS DIRECTORY NODE_ADDRESS CLUSTER".into());
    };
    let node = Node::builder(address, directory).cluster(cluster.split(','));
    let node = node.start()?;
    let pool = DqlitePool::connect(&format!("dqlite://{cluster}/shop")).await?;
    sqlx::migrate!().run(&pool).await?;

    let routes = Router::new().route("/orders/{id}", put(store).get(find));
    let listener = TcpListener::bind(http).await?;
    println!("http://{}", listener.local_addr()?);
    axum::serve(listener, routes.with_state(pool))
        .with_graceful_shutdown(async { drop(tokio::signal::ctrl_c().await) })
        .await?;
    node.stop()?;
    Ok(())
}

/// The caller chooses the id, so it can repeat a request whose outcome is unknown.
async fn store(
    State(pool): State<DqlitePool>,
    Path(id): Path<String>,
    Json(order): Json<Order>,
) -> Result<(), StatusCode> {
    let insert = sqlx::query("INSERT INTO orders VALUES (?, ?, ?) ON CONFLICT DO NOTHING");
    let insert = insert.bind(id).bind(order.item).bind(order.quantity);
    insert.execute(&pool).await.map(drop).map_err(status)
}

async fn find(
    State(pool): State<DqlitePool>,
    Path(id): Path<String>,
) -> Result<Json<Order>, StatusCode> {
    let select = sqlx::query_as("SELECT item, quantity FROM orders WHERE id = ?").bind(id);
    select.fetch_one(&pool).await.map(Json).map_err(status)
}

fn status(error: sqlx::Error) -> StatusCode {
    match error {
        sqlx::Error::RowNotFound => StatusCode::NOT_FOUND,
        sqlx::Error::Database(it) if it.is_check_violation() => StatusCode::UNPROCESSABLE_ENTITY,
        _ => {
            eprintln!("{error} (outcome: {:?})", sqlx_dqlite::outcome(&error));
            StatusCode::SERVICE_UNAVAILABLE
        }
    }
}
