//! Statements: parameters, execution, batches, and the cache of prepared statements.

pub(crate) mod batch;
pub(crate) mod execution;
pub(crate) mod methods;
pub mod params;
pub(crate) mod parse;
pub(crate) mod prepared_cache;
