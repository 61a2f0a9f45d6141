//! The supervised node under one set of settings.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::Duration;

use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_control::{App, Options, Stage, ToNode};
use serde_json::Value;

use super::{CHECK_INTERVAL, Input};
use crate::checked_options::{CheckedOptions, Owner};
use crate::node::Node;
use crate::node::builder::path_value;
use crate::node_state::{REVOKED_OPTION, Run, RunResult, StartProgress};
use crate::supervisor::open_executable::OpenExecutable;
use crate::supervisor::settings::{ARCHIVE_VARIABLES, Settings, Version};
use crate::supervisor::sharing::archive_variables;

/// Settings whose executable outlives the release that it belongs to.
#[derive(Clone, Debug)]
pub(super) struct Startable {
    pub(super) settings: Settings,
    executable: Arc<OpenExecutable>,
}

/// What all runs of the node have in common.
pub(super) struct Starter {
    pub(super) data_dir: PathBuf,
    pub(super) app: App,
    /// That of the first worker, if it has named one.
    pub(super) start_timeout: Option<Value>,
    pub(super) inputs: SyncSender<Input>,
}

pub(super) struct NodeRun {
    pub(super) node: Node,
    pub(super) with: Startable,
    run: Run,
    /// The secret at the start. Its file may belong to a release that is deleted later.
    secret: Option<String>,
}

impl Startable {
    pub(super) fn new(settings: Settings) -> Self {
        let executable = Arc::new(OpenExecutable::open(&settings.executable));
        Self {
            settings,
            executable,
        }
    }

    /// Returns other settings. They keep the open file, unless they have another version.
    pub(super) fn changed_to(&self, settings: Settings) -> Self {
        if settings.version != self.settings.version {
            return Self::new(settings);
        }
        let executable = Arc::clone(&self.executable);
        Self {
            settings,
            executable,
        }
    }
}

/// Returns these settings with the executable of this process.
pub(super) fn with_own_executable(settings: Settings) -> Settings {
    // An embedded executable runs from memory, where it has no path.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    Settings {
        executable: path.unwrap_or_else(|| "/proc/self/exe".into()),
        version: Version::parse(env!("CARGO_PKG_VERSION")),
        ..settings
    }
}

impl Starter {
    /// Starts a node. Its events and its end, also that of a failed start, come as inputs.
    pub(super) fn start(&self, with: Startable, revoked: Vec<Value>) -> NodeRun {
        let mut options = with.settings.options.clone();
        move_variables_to_env(&mut options);
        options.insert("data_dir".to_owned(), path_value(&self.data_dir));
        options.insert(
            "executable".to_owned(),
            path_value(with.executable.original_path()),
        );
        if let Some(timeout) = &self.start_timeout {
            options.insert("start_timeout".to_owned(), timeout.clone());
        }

        let mut options = CheckedOptions::trusted(options, self.app.clone());
        options.owner = Owner::SharedSupervisor;
        let node = Node::new(options);

        // The node must refuse the revoked names from its first connection on.
        if !revoked.is_empty() {
            node.shared
                .lock()
                .keep_option(REVOKED_OPTION, revoked.into());
        }

        let (events, inputs) = (node.events(), self.inputs.clone());
        let run = match node.start_supervisor(node.options.start_timeout()) {
            Ok(run) => run,
            Err(error) => Run::ended(RunResult::failed(Stage::Config, error.to_string())),
        };
        let awaited = run.clone();
        thread::spawn(move || {
            loop {
                // The result is read first, so that no event can follow it.
                if let Some(result) = awaited.result().cloned() {
                    let last = events.try_iter().map(Input::Event);
                    return last
                        .chain([Input::Ended(result)])
                        .try_for_each(|it| inputs.send(it))
                        .ok();
                }
                if let Ok(event) = events.recv_timeout(CHECK_INTERVAL) {
                    inputs.send(Input::Event(event)).ok()?;
                }
            }
        });

        let secret = secret_in(&with.settings.options);
        NodeRun {
            node,
            with,
            run,
            secret,
        }
    }
}

impl NodeRun {
    pub(super) const fn settings(&self) -> &Settings {
        &self.with.settings
    }

    pub(super) fn is_serving(&self) -> bool {
        self.node.shared.lock().progress >= StartProgress::Serving
    }

    pub(super) fn request_stop(&self, timeout: Duration) {
        self.node.request_stop(&self.run, timeout);
    }

    pub(super) fn send(&self, request: ToNode) {
        let mut node = self.node.shared.lock();
        node.requests.push(request);
        node.wake();
    }

    /// The present value of `tls_revoked`.
    pub(super) fn revoked_names(&self) -> Vec<Value> {
        let node = self.node.shared.lock();
        let names = node
            .kept_options
            .get(REVOKED_OPTION)
            .and_then(Value::as_array);
        names.cloned().unwrap_or_default()
    }

    /// Replaces a deleted file of the secret by its content, so that the node can start again.
    /// Returns the options for a connection to the node.
    pub(super) fn keep_secret(&mut self) -> CheckedOptions {
        let options = &mut self.with.settings.options;
        if let (None, Some(secret)) = (secret_in(options), &self.secret) {
            options.remove("secret_file");
            options.insert("secret".to_owned(), secret.as_str().into());
        }

        let mut for_client = self.node.options.clone();
        if let Some(secret) = options.get("secret").and_then(Value::as_str) {
            for_client.node.secret = Some(secret.to_owned());
        }
        for_client
    }

    /// Returns true if a program has the node's secret, perhaps in a copy of the file, or if both
    /// have none.
    pub(super) fn has_secret_of(&self, program: &Settings) -> bool {
        let (own, other) = (&self.settings().options, &program.options);
        if ["secret", "secret_file"]
            .iter()
            .all(|name| own.get(*name) == other.get(*name))
        {
            return true;
        }

        let secret = secret_in(own).or_else(|| self.secret.clone());
        secret.is_some() && secret == secret_in(other)
    }
}

fn secret_in(options: &Options) -> Option<String> {
    let text = match options.get("secret_file") {
        Some(file) => whole_file::read_text(Path::new(file.as_str()?), Limit::SETTINGS).ok()?,
        None => options.get("secret")?.as_str()?.to_owned(),
    };
    Some(text.trim().to_owned())
}

/// Gives the node the keys of its archive in place of those that this process has inherited.
fn move_variables_to_env(options: &mut Options) {
    let Some(Value::Object(variables)) = options.remove(ARCHIVE_VARIABLES) else {
        return;
    };

    // The node takes an empty variable for a missing one, unless it is this path.
    let mut env = archive_variables();
    env.remove("AWS_CA_BUNDLE");
    env.values_mut().for_each(|value| *value = "".into());

    env.extend(variables);
    if let Some(Value::Object(named)) = options.remove("env") {
        env.extend(named);
    }
    options.insert("env".to_owned(), env.into());
}
