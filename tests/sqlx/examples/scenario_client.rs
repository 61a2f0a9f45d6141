//! Runs the calls of a scenario through sqlx.
//!
//! usage: `scenario_client sqlx connection|pool URL`
//!
//! Each line of the input is a call, and gets one line of output. `python/tests/scenarios` has the
//! scenarios, and describes the calls.

use std::time::Duration;

use dqlite::{Outcome, Retry};
use futures_util::TryStreamExt as _;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, query_scalar};
use sqlx_dqlite::{DqliteConnection, DqliteError, DqlitePoolOptions};

const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

// The worker thread runs the tasks of a pool while the main thread waits for its input.
#[tokio::main(worker_threads = 1)]
async fn main() -> sqlx::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [_, owner, url] = arguments.as_slice() else {
        panic!("usage: scenario_client sqlx connection|pool URL");
    };
    if owner == "connection" {
        serve(&mut DqliteConnection::connect(url).await?).await;
        return Ok(());
    }

    let pool = DqlitePoolOptions::new().max_connections(1);
    let pool = pool.connect(url).await?;
    report_end(Ok(()));
    loop {
        let (verb, sql) = next_call();
        if verb == "borrow" {
            serve(&mut *pool.acquire().await?).await;
            report_end(Ok(()));
        } else {
            report(query_scalar(AssertSqlSafe(sql)).fetch_all(&pool).await);
        }
    }
}

/// Runs calls until one of them ends the loan or the block. Returns the verb of that call.
async fn serve(connection: &mut DqliteConnection) -> String {
    report_end(Ok(()));
    loop {
        let (verb, rest) = next_call();
        let sql = AssertSqlSafe(rest.clone());
        match verb.as_str() {
            "commit" | "rollback" | "return" => return verb,
            "begin" => Box::pin(serve_block(connection, &rest)).await,
            "query" => report(query_scalar(sql).fetch_all(&mut *connection).await),
            "execute" => report_end(connection.execute(sql).await),
            "stream" => {
                let rows = query_scalar::<_, i64>(sql).fetch(&mut *connection);
                report(rows.try_collect().await);
            }
            "hurry" => {
                let rows = query_scalar::<_, i64>(sql).fetch_all(&mut *connection);
                match tokio::time::timeout(SHORT_TIMEOUT, rows).await {
                    Ok(result) => report(result),
                    Err(_) => println!("cancelled"),
                }
            }
            other => panic!("there is no call {other}"),
        }
    }
}

async fn serve_block(connection: &mut DqliteConnection, mode: &str) {
    let begun = if mode == "immediate" {
        connection.begin_with("BEGIN IMMEDIATE").await
    } else {
        connection.begin().await
    };
    let mut transaction = match begun {
        Ok(transaction) => transaction,
        Err(error) => return report(Err(error)),
    };

    if serve(&mut transaction).await == "commit" {
        report_end(transaction.commit().await);
    } else {
        report_end(transaction.rollback().await);
    }
}

/// Returns the verb of the next call, and the rest of its line. The end of the input ends the
/// program.
fn next_call() -> (String, String) {
    let Some(Ok(line)) = std::io::stdin().lines().next() else {
        std::process::exit(0);
    };
    let (verb, rest) = line.split_once(' ').unwrap_or((&line, ""));
    (verb.to_owned(), rest.to_owned())
}

fn report(result: sqlx::Result<Vec<i64>>) {
    let error = match result {
        Ok(values) => {
            let words: Vec<String> = values.iter().map(i64::to_string).collect();
            return println!("ok {}", words.join(" "));
        }
        Err(error) => error,
    };

    let of_database = error.as_database_error();
    let Some(own) = of_database.and_then(|it| it.try_downcast_ref::<DqliteError>()) else {
        return println!("error of sqlx: {error}");
    };
    let outcome = match own.client_error().outcome() {
        Outcome::NotSent => "not_sent",
        Outcome::Refused => "refused",
        Outcome::Unknown => "unknown",
    };
    let retry = match own.client_error().retry() {
        Retry::No => "no",
        Retry::Here => "here",
        Retry::Elsewhere => "elsewhere",
        Retry::Transaction => "transaction",
    };
    println!("error {outcome} {retry}: {own}");
}

fn report_end<T>(result: sqlx::Result<T>) {
    report(result.map(|_| Vec::new()));
}
