//! Statements: parameters, execution, and the cache of prepared statements.

pub(crate) mod execution;
pub(crate) mod many;
pub(crate) mod methods;
pub mod params;
pub(crate) mod parse;
pub(crate) mod prepared_cache;
pub(crate) mod transaction_state;
