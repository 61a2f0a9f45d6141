//! Converts between Python's objects and the values and rows of the protocol.
//!
//! | module | holds |
//! |---|---|
//! | `encode` | parameters |
//! | `decode` | rows |
//! | `datetime` | dates and times as text |
//! | `record` | a row with named columns |
//! | `result_shape` | the form in which a caller wants a result |
//! | `result` | the complete result of a statement |
//! | `arrow` | results and bulk loads in Arrow's memory format |

pub(crate) mod arrow;
pub(crate) mod datetime;
pub(crate) mod decode;
pub(crate) mod encode;
pub(crate) mod record;
pub(crate) mod result;
pub(crate) mod result_shape;
