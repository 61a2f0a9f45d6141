//! Tests of what only programs for earlier versions need.

#![expect(deprecated, reason = "these tests keep the deprecated items working")]

mod guard;
mod properties;
