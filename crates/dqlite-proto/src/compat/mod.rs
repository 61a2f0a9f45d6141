//! What only programs for earlier versions need.

pub mod guard;
pub mod params_check;
pub mod reply_queue;
pub(crate) mod scanner;
