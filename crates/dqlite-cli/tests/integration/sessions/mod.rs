//! What a node does for one client: requests, statements, transactions and their limits.

mod batches;
mod concurrent_transactions;
mod connection_limit;
mod crash_inputs;
mod deferred_transactions;
mod failed_transactions;
mod functions;
mod interrupt;
mod killed_transactions;
mod queries;
mod read_committed_calls;
mod server;
mod transaction_reports;
mod values;
mod yielding_transactions;
