//! What only programs for earlier versions need: the parts of the former gateway, and former names.
//!
//! A gateway splits the stream with a `Scanner`, checks the messages with a `Guard`, and keeps the
//! replies in order with a `ReplyQueue`.
//!
//! Rust cannot deprecate a re-export, so the former names are only hidden.

#![expect(deprecated, reason = "the deprecated parts use each other")]

mod capability;
#[deprecated(note = "a part of the former gateway; nodes no longer use it")]
pub mod guard;
#[deprecated(note = "a part of the former gateway; nodes no longer use it")]
pub mod params_check;
#[deprecated(note = "a part of the former gateway; nodes no longer use it")]
pub mod reply_queue;
#[deprecated(note = "a part of the former gateway; nodes no longer use it")]
pub(crate) mod scanner;

pub use self::params_check as tuple;
pub use self::reply_queue as slots;
pub use crate::capture_text as trace;
pub use crate::database_name as name;
pub use crate::encoding as wire;
pub use crate::framing as frame;
pub use crate::in_flight_record as suspects;
pub use crate::membership as cluster;
pub use crate::result_code as code;

/// The former name of `reply_matching` and `server_class`.
pub mod reply {
    pub use crate::reply_matching::{answers, expected, failure};
    pub use crate::server_class::ServerClass;
}

/// The former names of types. The module of each type re-exports its name.
pub(crate) mod items {
    pub use crate::capture::{CaptureItem as Found, CaptureReader as Walk};
    pub use crate::in_flight_record::{InFlightRecord as Suspects, InFlightRequest as Suspect};
    pub use crate::message::DecodeContext as Asked;
    pub use crate::outcome::{
        FailureVerdict as Verdict, RequestContext as Call, SessionAfter as After,
    };
}
