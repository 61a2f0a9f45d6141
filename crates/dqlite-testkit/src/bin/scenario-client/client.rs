//! The client, written once for both APIs.

/// Defines a module with the function `serve`. `next` turns the result of `Rows::next` into a
/// `Result<Option<Row>>`.
macro_rules! client {
    ($module:ident, $($api:ident)::+, open: $open:path, next: $next:path $(, $await:tt)?) => {
        mod $module {
            use std::time::Duration;

            use dqlite_client::{Batch, Behavior, Config, Result, pool};
            use $($api)::+::{Connection, Pool, Transaction};

            use crate::lines::{next_call, report, report_end};

            const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

            /// Runs a call that connections and transactions have in common.
            macro_rules! run_call {
                ($target:expr, $verb:expr, $sql:expr) => {
                    match $verb {
                        "query" => report($target.query($sql, ())$(.$await)?),
                        "execute" => report_end($target.execute($sql, ())$(.$await)?),
                        "many" => report_end($target.execute_many($sql, [()])$(.$await)?),
                        "batch" => {
                            let batch = Batch::new().statement($sql, ())?;
                            report_end($target.run_batch(&batch)$(.$await)?);
                        }
                        "stream" => {
                            let read = async {
                                let mut stream = $target.query_stream($sql, ())$(.$await)??;
                                let mut rows = Vec::new();
                                while let Some(row) = $next(stream.next()$(.$await)?)? {
                                    rows.push(row);
                                }
                                Ok(rows)
                            };
                            report(read.await);
                        }
                        "hurry" => {
                            report($target.within(SHORT_TIMEOUT).query($sql, ())$(.$await)?);
                        }
                        "begin" => {
                            let begun = begin!($target, $sql);
                            match begun {
                                Ok(transaction) => Box::pin(serve_block(transaction)).await?,
                                Err(error) => report(Err(error)),
                            }
                        }
                        other => panic!("there is no call {other}"),
                    }
                };
            }

            pub(crate) async fn serve(config: &Config, is_pool: bool) -> Result<()> {
                if !is_pool {
                    let mut connection = $open(config)$(.$await)??;
                    return serve_connection(&mut connection).await;
                }

                let pool = Pool::new(config, pool::Options::default().with_max(1))?;
                report_end(Ok(()));
                loop {
                    let (verb, sql) = next_call();
                    if verb == "borrow" {
                        let mut connection = pool.get()$(.$await)??;
                        serve_connection(&mut connection).await?;
                        drop(connection);
                        report_end(Ok(()));
                    } else {
                        report(pool.query(&sql, ())$(.$await)?);
                    }
                }
            }

            async fn serve_connection(connection: &mut Connection) -> Result<()> {
                macro_rules! begin {
                    ($target:expr, $mode:expr) => {
                        match $mode.as_str() {
                            "deferred" => $target.transaction_with(Behavior::Deferred)$(.$await)?,
                            _ => $target.transaction()$(.$await)?,
                        }
                    };
                }

                report_end(Ok(()));
                loop {
                    let (verb, sql) = next_call();
                    if verb == "return" {
                        return Ok(());
                    }
                    run_call!(connection, verb.as_str(), &sql);
                }
            }

            async fn serve_block(mut transaction: Transaction<'_>) -> Result<()> {
                macro_rules! begin {
                    ($target:expr, $mode:expr) => {
                        $target.transaction()$(.$await)?
                    };
                }

                report_end(Ok(()));
                let ended = loop {
                    let (verb, sql) = next_call();
                    match verb.as_str() {
                        "commit" => break transaction.commit()$(.$await)?,
                        "rollback" => break transaction.rollback()$(.$await)?,
                        verb => run_call!(transaction, verb, &sql),
                    }
                };
                report_end(ended);
                Ok(())
            }
        }
    };
}
