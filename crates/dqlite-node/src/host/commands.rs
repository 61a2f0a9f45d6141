//! Commands that are answered at once, with or without a cluster.

use std::sync::Arc;

use dqlite_control::status::Status;
use serde_json::{Value, json};

use crate::command::Command;
use crate::config::NodeConfig;
use crate::config::runtime::RuntimeOptions;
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
    pub(crate) fn new(state: &Arc<NodeState>, security: &Security, config: &NodeConfig) -> Self {
        let handler = Self {
            state: Arc::clone(state),
            security: security.clone(),
            live: Arc::new(RuntimeOptions::new(config)),
        };
        handler.apply_tls_revoked();
        handler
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
                let revoked_before = self.tls_revoked();
                self.live.change(&changes);
                self.apply_tls_revoked();
                self.warn_of_unknown_names(&revoked_before);
                let changes = Value::Object(changes);
                tracing::info!("changed while running: {changes}");
                self.reply(n, json!({}));
            }
            Command::SettingsWarnings { n, texts } => {
                *self.state.settings_warnings.lock() = texts;
                self.reply(n, json!({}));
            }
            other => return Some(other),
        }
        None
    }

    fn tls_revoked(&self) -> Vec<String> {
        self.live.get(|config| config.tls_revoked.clone())
    }

    fn apply_tls_revoked(&self) {
        self.state.revocations.set_option(self.tls_revoked());
    }

    /// A misspelt name must not look like a success. At its start a node has seen no client, so
    /// only names that are added later can be checked.
    fn warn_of_unknown_names(&self, before: &[String]) {
        let seen = self.state.credentials.all();
        for name in self.tls_revoked() {
            if !before.contains(&name) && !seen.iter().any(|it| it.is_named(&name)) {
                let text = format!(
                    "tls_revoked: {name} matches no credential that this node has seen since its \
                     start"
                );
                self.state.warn("revoked_unknown", text);
            }
        }
    }

    /// The status document with the settings.
    pub(crate) fn status(&self, replica: Option<&Replica>) -> Status {
        let mut status = status_document::document(&self.state, &self.security, replica);
        status.settings = Some(self.live.to_json());
        status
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
