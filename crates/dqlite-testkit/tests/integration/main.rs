//! Tests of the test tools, and of the rules of the repository.

mod compat_rules;
mod dependency_rules;
mod fake_server;
mod import_rules;
mod source_rules;
