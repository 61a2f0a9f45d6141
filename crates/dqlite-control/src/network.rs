//! IP networks, as the option `trusted_networks` lists them. PURE.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde_json::Value;

use crate::Options;

/// The variable that gives `trusted_networks` its default.
pub const TRUSTED_NETWORKS_VARIABLE: &str = "DQLITE_TRUSTED_NETWORKS";

/// A network such as `10.0.0.0/24`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// Returns true if the network has this address. A socket for both IPv6 and IPv4 shows
    /// `10.0.0.1` as `::ffff:10.0.0.1`, which counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Self(address.to_canonical().into()));
        }
        let network = text.parse().map(Self);
        network.map_err(|_| "must be an IP address, or a network such as 10.0.0.0/24".to_owned())
    }
}

/// Sets `trusted_networks` to the value of [`TRUSTED_NETWORKS_VARIABLE`], unless the options have
/// it. An empty variable counts as not set.
pub fn add_trusted_networks(options: &mut Options, variable: Option<&str>) {
    let entries = variable.unwrap_or_default().split(',').map(str::trim);
    let networks: Vec<Value> = entries
        .filter(|it| !it.is_empty())
        .map(Value::from)
        .collect();
    if !networks.is_empty() && options.get("trusted_networks").is_none_or(Value::is_null) {
        options.insert("trusted_networks".to_owned(), networks.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn network_contains_the_addresses_with_its_prefix() {
        for (network, address, expected) in [
            ("10.0.0.0/24", "10.0.0.255", true),
            ("10.0.0.0/24", "10.0.1.0", false),
            ("10.0.0.7/23", "10.0.1.0", true),
            ("10.0.0.7", "10.0.0.7", true),
            ("10.0.0.7", "10.0.0.6", false),
            ("10.0.0.0/24", "::ffff:10.0.0.1", true),
            ("::ffff:10.0.0.1", "10.0.0.1", true),
            ("0.0.0.0/0", "203.0.113.1", true),
            ("0.0.0.0/0", "fd00::1", false),
            ("::/0", "fd00::1", true),
            ("::/0", "::ffff:10.0.0.1", false),
            ("fd00::/64", "fd00::ffff:1", true),
            ("fd00::/64", "fd00:0:0:1::1", false),
        ] {
            let parsed: Network = network.parse().unwrap();
            let found = parsed.contains(address.parse().unwrap());
            assert_eq!(found, expected, "{address} in {network}");
        }
    }

    #[test]
    fn malformed_networks_are_rejected() {
        let malformed = "h1 * 10.0.0 10.0.0.1:9001 10.0.0.0/ 10.0.0.0/33 ::/129";
        for text in malformed.split(' ').chain([""]) {
            assert!(text.parse::<Network>().is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn option_precedes_the_variable() {
        let mut options = Options::new();
        add_trusted_networks(&mut options, Some(" "));
        assert!(options.is_empty());

        add_trusted_networks(&mut options, Some("10.0.0.0/8, fd00::1,"));
        add_trusted_networks(&mut options, Some("0.0.0.0/0"));
        assert_eq!(
            options["trusted_networks"],
            json!(["10.0.0.0/8", "fd00::1"])
        );
    }
}
