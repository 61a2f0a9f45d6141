//! Measures a point query through sqlx and through our own client, in turns.

use std::time::Instant;

use dqlite::testing::TestNode;
use sqlx::{Connection as _, query_scalar};
use sqlx_dqlite::{DqliteConnection, DqlitePool};

const TURNS: usize = 21;
const QUERIES: u32 = 3000;
const SELECT: &str = "SELECT name FROM t WHERE id = ?";
const FILL: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT);
    WITH RECURSIVE n(i) AS (VALUES (0) UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
    INSERT INTO t SELECT i, 'name ' || i FROM n";

/// The microseconds for one query.
async fn measure(mut query: impl AsyncFnMut(u32) -> String) -> f64 {
    let begun = Instant::now();
    for id in 0..QUERIES {
        assert!(query(id).await.starts_with("name"));
    }
    begun.elapsed().as_secs_f64() * 1e6 / f64::from(QUERIES)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = TestNode::start()?;
    let url = format!("dqlite://{}/app", node.address());
    let config = dqlite::Config::parse(&url)?;
    let mut ours = dqlite::connect(&config).await?;
    ours.execute_batch(FILL).await?;
    let our_pool = dqlite::Pool::new(&config, dqlite::pool::Options::default())?;
    let (mut connection, pool) = (
        DqliteConnection::connect(&url).await?,
        DqlitePool::connect(&url).await?,
    );
    let mut turns = Vec::new();
    for _ in 0..TURNS {
        let select = |id| query_scalar(SELECT).bind(id);
        turns.push([
            measure(async |id| ours.query_one_as(SELECT, (id,)).await.unwrap()).await,
            measure(async |id| select(id).fetch_one(&mut connection).await.unwrap()).await,
            measure(async |id| our_pool.query_one_as(SELECT, (id,)).await.unwrap()).await,
            measure(async |id| select(id).fetch_one(&pool).await.unwrap()).await,
        ]);
    }
    let of = |measure: &dyn Fn(&[f64; 4]) -> f64| median(turns.iter().map(measure).collect());
    for (name, at) in [("connection", 0), ("pool", 2)] {
        let (ours, sqlx) = (of(&|it| it[at]), of(&|it| it[at + 1]));
        let ratio = of(&|it| it[at + 1] / it[at]);
        println!("{name}: client {ours:.1} µs, sqlx {sqlx:.1} µs, ratio {ratio:.2}");
    }
    Ok(())
}
