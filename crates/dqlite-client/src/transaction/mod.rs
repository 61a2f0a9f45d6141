//! Transactions: their state, retries and idempotency tokens.

pub(crate) mod batch;
pub mod idempotency_token;
pub mod retry_policy;

pub use crate::statement::transaction_state::Behavior;
