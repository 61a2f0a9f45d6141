//! What the other crates of this project use beyond the manual. It can change in any version.

pub use dqlite_proto::internal::name_patterns;

pub use crate::admin::statement_sums::sum_statements;
#[cfg(feature = "yaml")]
pub use crate::discovery::info_yaml;
pub use crate::discovery::search;
#[cfg(feature = "tokio")]
pub use crate::integrations::driver;
pub use crate::local_copy::to_file::copy_to;
pub use crate::support::{backoff, circuit_breaker, duration, secrets, whole_file};
pub use crate::transport::retransmission::Retransmissions;
pub use crate::transport::security::answered_in_tls;
#[cfg(feature = "tokio")]
pub use crate::transport::source::connect_from;
pub use crate::transport::source::is_own_address;

/// Non-blocking connections for callers with their own event loop.
pub mod fd {
    pub use crate::leader::blocking::dial;
    pub use crate::statement::many::{Executions, Grouping, Refusal};
    pub use crate::statement::parse::{Form, Statement};
    pub use crate::statement::prepared_cache::{Advice, Cache, finalize};
    pub use crate::transport::exchange::{
        INTERRUPT_TIMEOUT, SLOW_READER_HINT, interrupt, interrupt_timeout,
    };
    pub use crate::transport::nonblocking::{
        Closer, Filled, Interrupt, Link, Ready, never, wait, wait_or, wait_with,
    };
    pub use crate::transport::silence::{MIN_SILENCE, SILENCE_TIMEOUT};
}

// Rust cannot export a private module, but it can export the items in it.

pub mod changes {
    pub mod format {
        pub use crate::changes::format::*;
    }
    pub mod page {
        pub use crate::changes::page::*;
    }
    pub mod sql {
        pub use crate::changes::sql::*;
    }
}

pub mod coordination {
    pub use crate::coordination::*;
}

pub mod decider {
    pub use crate::decider::*;
}

pub mod platform {
    pub use crate::platform::*;
}

pub mod pool_state {
    pub use crate::pool::state::*;
}

pub mod salvage {
    pub use crate::local_copy::salvage::*;
}

pub mod unused_space {
    pub use crate::local_copy::unused_space::*;
}
