//! The change feed and live queries.

mod change_feed;
mod live_queries;
