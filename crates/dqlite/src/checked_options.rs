//! The checked options of a node, in the form in which the supervisor uses them.

use std::path::{Path, PathBuf, absolute};
use std::process;
use std::time::Duration;

use dqlite_client::internal::whole_file::{self, Limit};
#[cfg(feature = "tls")]
use dqlite_client::tls::{Files, MinVersion, Secret, SecretSource, Tls, TlsError};
use dqlite_client::{Address, Config};
use dqlite_control::network::{TRUSTED_NETWORKS_VARIABLE, add_trusted_networks};
use dqlite_control::options::{
    BOOTSTRAP_ID, Complaint, MAX_DATA_DIR_BYTES, NodeConfig, RestartPolicy, SharingOptions,
    SupervisorOptions, ValueType, all, apply_units, check, is_given,
};
use dqlite_control::{App, Options, address};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::executable::{self, Launch};
use crate::node_error::{NodeError, no_executable};

/// The characters that are escaped in a value of a URL.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');

/// The checked options of a node.
#[derive(Clone, Debug)]
pub(crate) struct CheckedOptions {
    pub(crate) node: NodeConfig,
    supervisor: SupervisorOptions,
    /// The options that the application has set for the node process.
    sent: Options,
    app: App,
    sharing: Option<Sharing>,
    pub(crate) owner: Owner,
}

/// Who runs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// A program that starts and stops the node itself.
    Program,
    /// A program that wants a node for as long as it runs; see [`Embedding`](crate::Embedding).
    Embedding,
    /// The supervisor process of a shared node.
    SharedSupervisor,
}

/// Everything that the supervisor needs to start processes.
#[derive(Clone, Debug)]
pub(crate) struct SupervisorPlan {
    pub(crate) launch: Launch,
    pub(crate) options: Options,
    pub(crate) app: App,
    pub(crate) start_timeout: Duration,
    pub(crate) restart: RestartPolicy,
    pub(crate) sharing: Option<Sharing>,
    pub(crate) owner: Owner,
}

/// What a worker needs to join or start the supervisor of a `shared` node.
#[derive(Clone, Debug)]
pub(crate) struct Sharing {
    pub(crate) data_dir: PathBuf,
    /// The options of the node and of the supervisor.
    pub(crate) options: Options,
}

impl CheckedOptions {
    /// Checks everything that can be checked without accessing the machine.
    pub(crate) fn new(mut options: Options, app: Option<App>) -> Result<Self, NodeError> {
        options.retain(|_, value| !value.is_null());
        add_environment_secret(&mut options, |name| std::env::var(name).ok());
        // A node reads this variable itself, but a shared one has the environment of whichever
        // program has started its supervisor.
        if SharingOptions::read_checked(&options).shared {
            let variable = std::env::var(TRUSTED_NETWORKS_VARIABLE).ok();
            add_trusted_networks(&mut options, variable.as_deref());
        }

        let mut complaints = apply_units(&mut options);
        let tables = [NodeConfig::OPTIONS, SupervisorOptions::OPTIONS];
        complaints.extend(check(&options, &tables));
        let is_path = |value_type| matches!(value_type, ValueType::Path | ValueType::PathOrBool);
        for option in all().filter(|option| is_path(option.value_type)) {
            options.entry(option.name).and_modify(make_absolute);
        }
        if let Some(data_dir) = options.get("data_dir")
            && data_dir
                .as_str()
                .is_some_and(|path| path.len() > MAX_DATA_DIR_BYTES)
        {
            let reason = format!("must be at most {MAX_DATA_DIR_BYTES} bytes as an absolute path");
            complaints.push(Complaint::new("data_dir", data_dir, reason));
        }
        #[cfg(feature = "tls")]
        if let Some(Err(error)) = options
            .get("secret")
            .and_then(Value::as_str)
            .map(Secret::parse)
        {
            complaints.push(Complaint::new("secret", &Value::Null, error.to_string()));
        }
        if !complaints.is_empty() {
            return Err(NodeError::Config(complaints));
        }
        Ok(Self::trusted(options, app.unwrap_or_else(this_app)))
    }

    /// Takes options that another process has checked. A newer version may know more options than
    /// this one, so only the node checks them again.
    pub(crate) fn trusted(mut options: Options, app: App) -> Self {
        let node = NodeConfig::read_checked(&options);
        let supervisor = SupervisorOptions::read_checked(&options);
        let sharing = SharingOptions::read_checked(&options)
            .shared
            .then(|| Sharing {
                data_dir: node.data_dir.clone(),
                options: options.clone(),
            });

        options.retain(|name, _| SupervisorOptions::OPTIONS.iter().all(|it| it.name != name));
        Self {
            node,
            supervisor,
            sent: options,
            app,
            sharing,
            owner: Owner::Program,
        }
    }

    /// Returns true if the node has TLS, or if the program has named the networks that it trusts.
    pub(crate) fn is_protected(&self) -> bool {
        let names = ["secret", "secret_file", "tls_cert", "trusted_networks"];
        names.iter().any(|name| is_given(&self.sent, name))
    }

    pub(crate) fn start_timeout(&self) -> Duration {
        Duration::from_secs_f64(self.supervisor.start_timeout)
    }

    pub(crate) fn ready_grace(&self) -> Duration {
        Duration::from_secs_f64(self.supervisor.ready_grace)
    }

    pub(crate) fn stop_timeout(&self) -> Duration {
        Duration::from_secs_f64(self.supervisor.stop_timeout)
    }

    /// Returns the configuration for connections: the Unix socket of this node first, then its
    /// address, its `cluster`, and these other `members`.
    pub(crate) fn client(&self, members: &[String]) -> Result<Config, NodeError> {
        let own = Address::advertised(&self.node.address)?;
        let socket = self.node.unix_socket_path();
        let socket = socket.map(|path| Address::unix(path, Some(own.clone())));
        let port = self.node.has_port().then(|| own.clone());
        let mut hosts: Vec<Address> = socket.into_iter().chain(port).collect();

        for other in self.node.cluster.iter().chain(members) {
            // A member with an invalid address cannot be reached.
            if let Ok(other) = Address::advertised(other)
                && other != own
                && !hosts.contains(&other)
            {
                hosts.push(other);
            }
        }
        self.with_tls(Config::new(hosts))
    }

    /// Adds the node's own certificate if it uses TLS.
    #[cfg(feature = "tls")]
    fn with_tls(&self, config: Config) -> Result<Config, NodeError> {
        match self.tls() {
            Ok(None) => Ok(config),
            Ok(Some(tls)) => Ok(config.with_tls(tls)),
            Err(error) => Err(dqlite_client::Error::from(error).into()),
        }
    }

    #[cfg(not(feature = "tls"))]
    #[expect(
        clippy::unnecessary_wraps,
        clippy::unused_self,
        reason = "the variant with TLS can fail"
    )]
    fn with_tls(&self, config: Config) -> Result<Config, NodeError> {
        Ok(config)
    }

    /// Returns the certificates for connections of this application; `None` without TLS.
    #[cfg(feature = "tls")]
    fn tls(&self) -> Result<Option<Tls>, TlsError> {
        let file = self.node.secret_file.clone().map(SecretSource::File);
        let given = self.node.secret.as_deref().map(Secret::parse).transpose()?;
        match given.map(SecretSource::Given).or(file) {
            Some(secret) => Tls::from_secret(secret).map(Some),
            None => self.certificate_files().map(Tls::load).transpose(),
        }
    }

    #[cfg(feature = "tls")]
    fn certificate_files(&self) -> Option<Files> {
        use dqlite_control::options::TlsVersion;

        let node = &self.node;
        let (cert, key) = (node.tls_cert.as_deref()?, node.tls_key.as_deref()?);
        let mut files = Files::new(node.tls_ca.as_deref()?).with_identity(cert, key);
        if let Some(name) = &node.tls_server_name {
            files = files.with_server_name(name);
        }
        if node.tls_min_version == TlsVersion::Tls12 {
            files = files.with_min_version(MinVersion::Tls12);
        }
        Some(files)
    }

    /// Searches for the executable and returns everything that the supervisor needs.
    pub(crate) fn plan(&self, start_timeout: Duration) -> Result<SupervisorPlan, NodeError> {
        let options = &self.supervisor;
        let executable = executable::find(options.executable.as_deref()).map_err(no_executable)?;
        Ok(SupervisorPlan {
            launch: Launch {
                executable,
                env: options.env.clone().into_iter().collect(),
            },
            options: self.sent.clone(),
            app: self.app.clone(),
            start_timeout,
            sharing: self.sharing.clone(),
            owner: self.owner,
            restart: options.restart,
        })
    }

    /// Returns the URL of the node, with its certificate files or its secret if it uses TLS.
    pub(crate) fn url(&self) -> String {
        let node = &self.node;
        let files = [
            ("ca", &node.tls_ca),
            ("cert", &node.tls_cert),
            ("key", &node.tls_key),
            ("secret_file", &node.secret_file),
        ];
        let files = files
            .into_iter()
            .filter_map(|(name, path)| Some((name, path.as_ref()?.to_string_lossy())));
        let texts = [
            ("server_name", &node.tls_server_name),
            ("secret", &node.secret),
        ];
        let texts = texts
            .into_iter()
            .filter_map(|(name, text)| Some((name, text.as_deref()?.into())));
        let parameters: Vec<String> = files
            .chain(texts)
            .map(|(name, value)| format!("{name}={}", utf8_percent_encode(&value, ESCAPED)))
            .collect();
        if parameters.is_empty() {
            return format!("dqlite://{}", node.address);
        }
        format!("dqlites://{}/?{}", node.address, parameters.join("&"))
    }

    /// Returns the path of the executable, or "the executable" if it is not found.
    pub(crate) fn executable_text(&self) -> String {
        let found = executable::find(self.supervisor.executable.as_deref());
        found.map_or_else(
            |_| "the executable".to_owned(),
            |path| path.display().to_string(),
        )
    }

    /// Returns the id that the node has or will certainly get.
    pub(crate) fn known_id(&self) -> Option<u64> {
        let own = address::canonical(&self.node.address);
        let mut cluster = self.node.canonical_cluster().into_iter();
        let is_alone = cluster.all(|address| address == own);
        let stored = stored_field(&self.node.data_dir, "ID").and_then(|id| id.parse().ok());
        let wanted = self.node.node_id.map(|id| id.0);
        stored.or(wanted).or(is_alone.then_some(BOOTSTRAP_ID))
    }
}

/// Adds the secret of the environment if the options contain no TLS.
fn add_environment_secret(options: &mut Options, variable: impl Fn(&str) -> Option<String>) {
    let names = [
        ("secret", "DQLITE_SECRET"),
        ("secret_file", "DQLITE_SECRET_FILE"),
    ];
    let has_tls = |options: &Options| {
        let is_tls = |name: &String| name.starts_with("tls_c") || name.starts_with("secret");
        options.keys().any(is_tls)
    };
    for (name, from) in names {
        if !has_tls(options)
            && let Some(value) = variable(from).filter(|value| !value.is_empty())
        {
            options.insert(name.to_owned(), value.into());
        }
    }
}

/// Reads a field of the `info.yaml` in a data directory, as go-dqlite and our node write it.
pub(crate) fn stored_field(data_dir: &Path, name: &str) -> Option<String> {
    let text = whole_file::read_text(data_dir.join("info.yaml"), Limit::SETTINGS).ok()?;
    let rest = (text.lines()).find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    let value = rest.split_whitespace().next()?;
    Some(value.trim_matches(['"', '\'']).to_owned())
}

/// Makes a path absolute, so that it stays valid when the application changes its directory.
fn make_absolute(value: &mut Value) {
    let path = match value {
        Value::String(path) => path,
        Value::Array(paths) => return paths.iter_mut().for_each(make_absolute),
        _ => return,
    };
    // `archive` may be a URL.
    if !path.contains("://")
        && let Ok(whole) = absolute(&*path)
        && let Some(whole) = whole.to_str()
    {
        whole.clone_into(path);
    }
}

fn this_app() -> App {
    App {
        pid: process::id(),
        name: "rust".into(),
        version: env!("CARGO_PKG_VERSION").into(),
    }
}
