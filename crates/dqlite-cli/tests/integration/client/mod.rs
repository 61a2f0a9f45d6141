//! The Rust client and its tools, on real nodes.

mod connection;
mod decode_capture;
