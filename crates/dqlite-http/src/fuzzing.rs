//! What the fuzz target `http_body` does with its bytes.

use crate::baton::Baton;
use crate::body_analysis;
use crate::request::{Body, Endpoint, Request, Sql, StepOutcome};
use crate::statement::Statement;

/// Decodes a body as each endpoint does, and prepares its statements. Returns true if it is valid.
pub fn check_body(bytes: &[u8]) -> bool {
    Baton::find_in(bytes);

    let mut is_valid = false;
    for endpoint in [Endpoint::Pipeline, Endpoint::Cursor] {
        if let Ok(body) = Body::decode(endpoint, bytes) {
            check_decoded(&body);
            is_valid = true;
        }
    }
    is_valid
}

fn check_decoded(body: &Body) {
    for steps in body.requests.iter().map(Request::steps) {
        let mut outcomes = Vec::new();
        for step in steps {
            if let Sql::Text(text) = &step.stmt.sql
                && let Ok(statement) = Statement::only(text)
            {
                let _refused = (statement.bind(&step.stmt), statement.described_parameters());
            }
            let condition = step.condition.as_ref();
            outcomes.push(if condition.is_none_or(|it| it.holds(&outcomes, true)) {
                StepOutcome::Succeeded
            } else {
                StepOutcome::Skipped
            });
        }
    }
    body_analysis::lone_pragma(body);
    body_analysis::has_drop_table(body);

    // The answer must be JSON whatever the request was.
    let answer = body_analysis::unknown_outcome(body, "a test");
    for line in answer.split_inclusive(|byte| *byte == b'\n') {
        serde_json::from_slice::<serde_json::Value>(line).expect("a line is JSON");
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::{env, fs};

    use fastrand::Rng;

    use super::*;

    /// Replaces a piece of a body with a piece of another one, or with a random byte.
    fn mutate(body: &mut Vec<u8>, other: &[u8], random: &mut Rng) {
        let piece = |length: usize, random: &mut Rng| {
            let start = random.usize(..=length);
            let most = 1 << random.u32(..7);
            start..length.min(start + random.usize(..=most))
        };
        let inserted = match random.u8(..4) {
            0 => vec![random.u8(..)],
            _ => other[piece(other.len(), random)].to_vec(),
        };
        body.splice(piece(body.len(), random), inserted);
    }

    /// `DQLITE_MUTATIONS` sets their number.
    #[test]
    fn corpus_and_its_mutations_cause_no_panic() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/http_body");
        let files = fs::read_dir(folder).unwrap();
        let mut corpus: Vec<_> = files
            .map(|it| fs::read(it.unwrap().path()).unwrap())
            .collect();
        corpus.sort();
        corpus.retain(|body| check_body(body));

        let count: u64 = env::var("DQLITE_MUTATIONS").map_or(5000, |it| it.parse().unwrap());
        let (mut random, mut valid) = (Rng::with_seed(count), 0);
        let mut bodies = corpus.clone();
        for _ in 0..count {
            let index = random.usize(..bodies.len());
            let mut body = bodies[index].clone();
            mutate(&mut body, random.choice(&corpus).unwrap(), &mut random);

            // Further mutations build on a valid body, so that they reach its SQL.
            if check_body(&body) {
                valid += 1;
                bodies[index] = if random.u8(..50) == 0 {
                    corpus[index].clone()
                } else {
                    body
                };
            }
        }
        assert!(valid > count / 100, "only {valid} mutations were valid");
    }
}
