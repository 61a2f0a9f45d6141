//! The programs of the manual run as they are written.

mod readme;
