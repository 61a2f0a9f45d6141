//! One method for each option.

use std::path::Path;
use std::time::Duration;

use dqlite_control::options::{InitialState, LogLevel, OnDamage, TlsVersion, TwoNode};
use dqlite_control::{describe_node_option, describe_supervisor_option};
use serde_json::{Map, Value};

use super::NodeBuilder;

/// Defines methods that set one option, with its description from the table of options. After `=>`
/// are the method that converts the value, and the name of the option.
macro_rules! setters {
    ($describe:ident: $(
        fn $method:ident($value:ident: $type:ty) => $convert:ident($option:ident);
    )*) => {$(
        #[doc = $describe!($option)]
        #[doc = concat!(" Sets the option `", stringify!($option), "`.")]
        pub fn $method(self, $value: $type) -> Self {
            self.$convert(stringify!($option), $value)
        }
    )*};
}

impl NodeBuilder {
    setters! { describe_node_option:
        fn initial_state(state: InitialState) => option(initial_state);
        fn bind_address(address: &str) => option(bind_address);
        fn discovery_address(address: &str) => option(discovery_address);
        fn elastic(elastic: bool) => option(elastic);
        fn node_id(id: u64) => option(node_id);
        fn failure_domain(domain: u64) => option(failure_domain);
        fn weight(weight: u32) => option(weight);
        fn manage_roles(manage: bool) => option(manage_roles);
        fn voters(voters: u32) => option(voters);
        fn standbys(standbys: u32) => option(standbys);
        fn two_node(policy: TwoNode) => option(two_node);
        fn roles_interval(interval: Duration) => seconds(roles_interval);
        fn offline_after(silence: Duration) => seconds(offline_after);
        fn network_latency(latency: Duration) => milliseconds(network_latency_ms);
        fn busy_timeout(timeout: Duration) => milliseconds(busy_timeout_ms);
        fn snapshot_threshold(entries: u32) => option(snapshot_threshold);
        fn snapshot_trailing(entries: u32) => option(snapshot_trailing);
        fn copy_bytes_per_second(bytes: u64) => option(copy_bytes_per_second);
        fn memory_limit_bytes(bytes: u64) => option(memory_limit_bytes);
        fn page_file_threshold_bytes(bytes: u64) => option(page_file_threshold_bytes);
        fn page_cache_bytes(bytes: u64) => option(page_cache_bytes);
        fn whole_pages(whole_pages: bool) => option(whole_pages);
        fn on_damage(policy: OnDamage) => option(on_damage);
        fn secret(secret: &str) => option(secret);
        fn secret_file(path: impl AsRef<Path>) => path(secret_file);
        fn tls_cert(path: impl AsRef<Path>) => path(tls_cert);
        fn tls_key(path: impl AsRef<Path>) => path(tls_key);
        fn tls_ca(path: impl AsRef<Path>) => path(tls_ca);
        fn tls_server_name(name: &str) => option(tls_server_name);
        fn tls_min_version(version: TlsVersion) => option(tls_min_version);
        fn max_connections(connections: u32) => option(max_connections);
        fn max_frame_bytes(bytes: u32) => option(max_frame_bytes);
        fn max_reply_bytes(bytes: u32) => option(max_reply_bytes);
        fn idle_in_transaction_timeout(timeout: Duration) => seconds(idle_in_transaction_timeout);
        fn progress_timeout(timeout: Duration) => seconds(progress_timeout);
        fn statement_timeout(timeout: Duration) => seconds(statement_timeout);
        fn admin_address(address: &str) => option(admin_address);
        fn admin_token(token: &str) => option(admin_token);
        fn admin_token_file(path: impl AsRef<Path>) => path(admin_token_file);
        fn http_address(address: &str) => option(http_address);
        fn http_database(name: &str) => option(http_database);
        fn http_cert(path: impl AsRef<Path>) => path(http_cert);
        fn http_key(path: impl AsRef<Path>) => path(http_key);
        fn http_behind_proxy(is_behind: bool) => option(http_behind_proxy);
        fn http_drops_keep_rows(keeps_rows: bool) => option(http_drops_keep_rows);
        fn archive(place: impl AsRef<Path>) => path(archive);
        fn archive_keep(time: Duration) => with_unit(archive_keep);
        fn archive_key_file(path: impl AsRef<Path>) => path(archive_key_file);
        fn handover_timeout(timeout: Duration) => seconds(handover_timeout);
        fn log_level(level: LogLevel) => option(log_level);
        fn trace_sql(level: LogLevel) => option(trace_sql);
        fn slow_statement(limit: Duration) => milliseconds(slow_statement_ms);
    }

    setters! { describe_supervisor_option:
        fn executable(path: impl AsRef<Path>) => path(executable);
        fn start_timeout(timeout: Duration) => seconds(start_timeout);
        fn ready_grace(grace: Duration) => seconds(ready_grace);
        fn stop_timeout(timeout: Duration) => seconds(stop_timeout);
        fn shared(shared: bool) => option(shared);
        fn shared_linger(time: Duration) => seconds(shared_linger);
    }

    #[doc = describe_node_option!(cluster)]
    pub fn cluster<T: Into<String>>(self, addresses: impl IntoIterator<Item = T>) -> Self {
        self.list("cluster", addresses)
    }

    /// The path of the Unix socket for programs on the same machine. By default it is `node.sock`
    /// in the data directory.
    pub fn unix_socket(self, path: impl AsRef<Path>) -> Self {
        self.path("unix_socket", path)
    }

    /// Disables the Unix socket.
    pub fn no_unix_socket(self) -> Self {
        self.option("unix_socket", false)
    }

    /// Enables TLS. The three PEM files are the certificate, its key, and the CA certificates that
    /// sign those of clients and other nodes. The certificate must be valid for the host of the
    /// address, and for servers and clients.
    pub fn tls(self, cert: impl AsRef<Path>, key: impl AsRef<Path>, ca: impl AsRef<Path>) -> Self {
        self.tls_cert(cert).tls_key(key).tls_ca(ca)
    }

    #[doc = describe_node_option!(extensions)]
    pub fn extensions(self, paths: impl IntoIterator<Item: AsRef<Path>>) -> Self {
        let paths = paths.into_iter().map(super::path_value);
        self.option("extensions", paths.collect::<Value>())
    }

    #[doc = describe_node_option!(tls_admin)]
    pub fn tls_admin<T: Into<String>>(self, names: impl IntoIterator<Item = T>) -> Self {
        self.list("tls_admin", names)
    }

    #[doc = describe_node_option!(http_hosts)]
    pub fn http_hosts<T: Into<String>>(self, names: impl IntoIterator<Item = T>) -> Self {
        self.list("http_hosts", names)
    }

    #[doc = describe_node_option!(trusted_networks)]
    pub fn trusted_networks<T: Into<String>>(self, networks: impl IntoIterator<Item = T>) -> Self {
        self.list("trusted_networks", networks)
    }

    #[doc = describe_node_option!(tls_revoked)]
    pub fn tls_revoked<T: Into<String>>(self, names: impl IntoIterator<Item = T>) -> Self {
        self.list("tls_revoked", names)
    }

    /// TCP keep-alive of client connections, in whole seconds: the idle time, the time between two
    /// probes, and the number of probes.
    pub fn keepalive(self, idle: Duration, interval: Duration, probes: u32) -> Self {
        let parts = [idle.as_secs(), interval.as_secs(), probes.into()];
        self.option("keepalive", parts.to_vec())
    }

    /// Adds an environment variable for the node process.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        let known = self
            .options
            .entry("env")
            .or_insert_with(|| Value::Object(Map::default()));
        // `build` reports any other value that was set by `option`.
        if let Value::Object(variables) = known {
            variables.insert(name.to_owned(), value.into());
        }
        self
    }

    /// Restarts the process after a crash.
    pub fn restart(self, restart: bool) -> Self {
        self.option("restart", if restart { "on-crash" } else { "never" })
    }

    fn milliseconds(self, name: &str, duration: Duration) -> Self {
        let whole = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        self.option(name, whole)
    }

    fn seconds(self, name: &str, duration: Duration) -> Self {
        self.option(name, duration.as_secs_f64())
    }

    fn with_unit(self, name: &str, duration: Duration) -> Self {
        self.option(name, format!("{}s", duration.as_secs_f64()))
    }

    fn list<T: Into<String>>(self, name: &str, texts: impl IntoIterator<Item = T>) -> Self {
        let texts = texts.into_iter().map(|text| Value::from(text.into()));
        self.option(name, texts.collect::<Value>())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn with_http_options() -> NodeBuilder {
        NodeBuilder::new("h:1".into(), Path::new("/n"))
            .http_address("127.0.0.1:3")
            .http_database("app")
            .http_cert("/h.pem")
            .http_key("/h.key")
            .http_behind_proxy(true)
            .http_hosts(["db.example"])
            .http_drops_keep_rows(true)
            .trusted_networks(["10.0.0.0/24"])
    }

    fn with_storage_options() -> NodeBuilder {
        with_http_options()
            .snapshot_threshold(8)
            .snapshot_trailing(8)
            .copy_bytes_per_second(1)
            .memory_limit_bytes(1)
            .page_file_threshold_bytes(1)
            .page_cache_bytes(65_536)
            .whole_pages(true)
            .on_damage(OnDamage::Fail)
    }

    /// Returns a builder with a valid value of every option that can stand beside certificates.
    fn with_all_options() -> NodeBuilder {
        with_storage_options()
            .cluster(["h:1", "i:1"])
            .initial_state(InitialState::New)
            .bind_address("*:1")
            .unix_socket("/s")
            .node_id(7)
            .failure_domain(1)
            .weight(1)
            .manage_roles(false)
            .voters(5)
            .standbys(0)
            .two_node(TwoNode::Voters)
            .roles_interval(SECOND)
            .offline_after(SECOND)
            .network_latency(Duration::from_millis(5))
            .busy_timeout(SECOND)
            .tls("/c", "/k", "/a")
            .tls_server_name("db")
            .tls_min_version(TlsVersion::Tls12)
            .tls_admin(["*.ops"])
            .tls_revoked(["reports"])
            .max_connections(1)
            .max_frame_bytes(65_536)
            .max_reply_bytes(1 << 30)
            .idle_in_transaction_timeout(SECOND)
            .progress_timeout(SECOND)
            .statement_timeout(SECOND)
            .keepalive(SECOND, SECOND, 1)
            .extensions(["/vec0"])
            .executable("/x")
            .env("A", "1")
            .env("B", "2")
            .start_timeout(SECOND)
            .ready_grace(SECOND)
            .stop_timeout(SECOND)
            .handover_timeout(SECOND)
            .restart(false)
            .admin_address("127.0.0.1:2")
            .admin_token("correct horse battery")
            .archive("s3://bucket/prefix")
            .archive_keep(60 * SECOND)
            .archive_key_file("/k")
            .log_level(LogLevel::Debug)
            .trace_sql(LogLevel::Debug)
            .slow_statement(SECOND)
    }

    #[test]
    fn every_option_has_a_method() {
        with_all_options().build().unwrap();
        // These take the place of other options.
        let builder = with_all_options().secret("s").secret_file("/s");
        let builder = builder.admin_token_file("/t");
        let builder = builder.elastic(true).discovery_address("all:1");
        let builder = builder.shared(true).shared_linger(SECOND);
        let set: BTreeSet<&str> = builder.options.keys().map(String::as_str).collect();
        let known: BTreeSet<&str> = NodeBuilder::option_names().collect();
        assert_eq!(set, known);
        assert_eq!(builder.options["env"]["B"], "2");
    }
}
