//! A web service with axum and sqlx in one file. Run the same command on each machine:
//!
//! ```sh
//! shop 0.0.0.0:8080 h1,h2,h3 /var/lib/shop /etc/shop/secret
//! curl -X PUT --json '{"item": "tea", "quantity": 2}' http://h1:8080/orders/4711
//! DQLITE_SECRET_FILE=/etc/shop/secret shop dqlite cluster status h1
//! ```
//!
//! If several members share one host, `SHOP_ADDRESS` tells each instance which member it is.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::put;
use axum::{Json, Router};
use dqlite::Embedding;
use serde::{Deserialize, Serialize};
use sqlx_dqlite::DqlitePool;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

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
    let [http, members, directory, secret] = &arguments[..] else {
        return Err("usage: shop HTTP_ADDRESS MEMBERS DIRECTORY SECRET_FILE".into());
    };

    let cluster = Embedding::new(members, directory)
        .secret_file(secret)
        .option("address", std::env::var("SHOP_ADDRESS").ok())
        .start()?;
    let pool = DqlitePool::connect_with(cluster.config("shop").into()).await?;

    // The former release must still start after this one has migrated.
    sqlx::migrate!().set_ignore_missing(true).run(&pool).await?;

    // `main` must return after SIGTERM, so that dropping `cluster` lets the node hand over.
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };

    let routes = Router::new().route("/orders/{id}", put(store).get(find));
    let listener = TcpListener::bind(http).await?;
    println!("http://{}", listener.local_addr()?);
    axum::serve(listener, routes.with_state(pool))
        .with_graceful_shutdown(stop)
        .await?;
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
