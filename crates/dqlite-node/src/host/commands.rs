//! Commands that are answered at once, with or without a cluster.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::command::Command;
use crate::config::runtime::RuntimeOptions;
use crate::config::{ExtraConfig, NodeConfig};
use crate::replica::Replica;
use crate::server::status_document;
use crate::status::node_state::NodeState;
use crate::tls::{self, Security};

/// State that the commands need.
#[derive(Debug)]
pub(crate) struct CommandHandler {
    pub(crate) state: Arc<NodeState>,
    pub(crate) security: Security,
    pub(crate) live: Arc<RuntimeOptions>,
}

impl CommandHandler {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        security: &Security,
        config: &NodeConfig,
        extra: &ExtraConfig,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            security: security.clone(),
            live: Arc::new(RuntimeOptions::new(config, extra)),
        }
    }

    /// Answers the command, or returns it if it needs the running node.
    pub(crate) fn answer(&self, command: Command) -> Option<Command> {
        match command {
            Command::Explain { n } => self.reply(n, json!(self.state.decisions())),
            Command::ReloadTls { n } => {
                let answer = tls::reload(&self.security, &self.state);
                self.state.reply(n, answer);
            }
            Command::Hangup => {
                // The function has already logged a failure.
                let _ = tls::reload(&self.security, &self.state);
            }
            Command::Set { n, changes } => {
                self.live.change(&changes);
                let changes = Value::Object(changes);
                tracing::info!("changed while running: {changes}");
                self.reply(n, json!({}));
            }
            other => return Some(other),
        }
        None
    }

    /// The status document with the settings.
    pub(crate) fn status(&self, replica: Option<&Replica>) -> Value {
        let mut document = Value::Object(status_document::document(
            &self.state,
            &self.security,
            replica,
        ));
        document["settings"] = self.live.to_json();
        document
    }

    pub(crate) fn acknowledge(&self, n: Option<u32>) {
        if let Some(n) = n {
            self.reply(n, json!({}));
        }
    }

    pub(crate) fn reply(&self, n: u32, value: Value) {
        let answer = Ok(value);
        self.state.reply(n, answer);
    }

    pub(crate) fn refuse(&self, n: u32, code: &'static str, text: &str) {
        let answer = Err((code, text.to_owned()));
        self.state.reply(n, answer);
    }
}
