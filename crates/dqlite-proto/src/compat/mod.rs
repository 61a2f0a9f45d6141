//! What only programs for earlier versions need.

mod capability;
pub mod guard;
pub mod params_check;
pub mod reply_queue;
pub(crate) mod scanner;
