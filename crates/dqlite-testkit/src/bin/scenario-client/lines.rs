//! The input and the output of a scenario's client.

#![expect(clippy::print_stdout, reason = "the test reads the results from there")]

use dqlite_client::{Outcome, Result, Retry, Row};

/// Returns the verb of the next call, and the rest of its line. The end of the input ends the
/// program.
pub(crate) fn next_call() -> (String, String) {
    let Some(Ok(line)) = std::io::stdin().lines().next() else {
        std::process::exit(0);
    };
    let (verb, rest) = line.split_once(' ').unwrap_or((&line, ""));
    (verb.to_owned(), rest.to_owned())
}

/// Prints the result of a call: `ok` and the first value of each row, or the error.
pub(crate) fn report(result: Result<Vec<Row>>) {
    let values: Result<Vec<i64>> =
        result.and_then(|rows| rows.iter().map(|row| row.get(0)).collect());
    let error = match values {
        Ok(values) => {
            let words: Vec<String> = values.iter().map(i64::to_string).collect();
            return println!("ok {}", words.join(" "));
        }
        Err(error) => error,
    };

    let outcome = match error.outcome() {
        Outcome::NotSent => "not_sent",
        Outcome::Refused => "refused",
        Outcome::Unknown => "unknown",
    };
    let retry = match error.retry() {
        Retry::No => "no",
        Retry::Here => "here",
        Retry::Elsewhere => "elsewhere",
        Retry::Transaction => "transaction",
    };
    println!("error {outcome} {retry}: {error}");
}

/// The same for a call without rows.
pub(crate) fn report_end<T>(result: Result<T>) {
    report(result.map(|_| Vec::new()));
}
