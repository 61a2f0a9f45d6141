//! Tests of the options and the messages.

mod generated_documentation;
mod messages;
mod options;
