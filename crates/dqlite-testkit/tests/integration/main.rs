//! Tests of the test tools, and of the rules of the repository.

mod dependency_rules;
mod fake_server;
mod rules;
