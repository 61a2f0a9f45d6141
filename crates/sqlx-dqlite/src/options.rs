//! Where and how a connection is opened.

use std::str::FromStr;
use std::time::Duration;

use dqlite_client::Config;
use log::LevelFilter;
use sqlx_core::connection::{ConnectOptions, LogSettings};
use sqlx_core::{Error, Result, Url};

use crate::DqliteConnection;

/// The options of connections, from a URL or a [`Config`]. Clones share the known leader.
#[derive(Clone, Debug)]
pub struct DqliteConnectOptions {
    pub(crate) config: Config,
    pub(crate) log: LogSettings,
}

impl From<Config> for DqliteConnectOptions {
    fn from(config: Config) -> Self {
        let log = LogSettings::default();
        Self { config, log }
    }
}

impl FromStr for DqliteConnectOptions {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self> {
        Config::parse(url).map(Self::from).map_err(Error::config)
    }
}

impl ConnectOptions for DqliteConnectOptions {
    type Connection = DqliteConnection;

    fn from_url(url: &Url) -> Result<Self> {
        url.as_str().parse()
    }

    async fn connect(&self) -> Result<DqliteConnection> {
        DqliteConnection::open(self).await
    }

    fn log_statements(mut self, level: LevelFilter) -> Self {
        self.log.log_statements(level);
        self
    }

    fn log_slow_statements(mut self, level: LevelFilter, duration: Duration) -> Self {
        self.log.log_slow_statements(level, duration);
        self
    }
}
