//! The types of option values, with their ranges.

use std::fmt;

use dqlite_client::internal::name_patterns::canonical_name;
use dqlite_client::internal::secrets::redacted;
use serde_json::Value;

use crate::address;
use crate::network::Network;

/// The largest number of entries in a list of addresses.
const MAX_ADDRESSES: usize = 256;
/// The largest value that the kernel accepts for a part of `keepalive`.
const MAX_KEEPALIVE: u64 = 32_767;

/// The type and range of an option.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueType {
    /// `HOST:PORT` that others connect to.
    Address,
    /// `HOST:PORT` to listen on; the host may be a wildcard.
    ListenAddress,
    /// A list of different addresses that others connect to.
    AddressList,
    /// A path.
    Path,
    /// A path, true or false.
    PathOrBool,
    /// A 64-bit number, also as decimal text.
    UnsignedId {
        /// The smallest valid number.
        min: u64,
    },
    /// An integer in this range.
    Integer(u64, u64),
    /// An odd integer in this range.
    OddInteger(u64, u64),
    /// A number of seconds in this range.
    Seconds(f64, f64),
    /// The same for a time after which data is deleted. A program may give it a unit, and must do
    /// so below a day; see [`apply_units`](super::apply_units).
    Retention(f64, f64),
    /// True or false.
    Bool,
    /// One of these keywords. With an empty list, any text is valid.
    Keyword(&'static [&'static str]),
    /// Text that stays out of messages.
    Secret,
    /// A host name in a certificate.
    DnsName,
    /// A list of names in certificates; `*.` at the start stands for one label.
    NamePatterns,
    /// A list of IP addresses, and of networks such as `10.0.0.0/24`.
    Networks,
    /// Idle seconds, seconds between probes, number of probes.
    Keepalive,
    /// Names and values of environment variables.
    Environment,
}

impl ValueType {
    /// Checks a value. The error says what is valid.
    pub(super) fn check(self, value: &Value) -> Result<(), String> {
        match self {
            Self::Address => address::advertised(text(value)?).map(drop),
            Self::ListenAddress => address::to_listen_on(text(value)?).map(drop),
            Self::AddressList => check_address_list(value),
            Self::Path => check_path(value),
            Self::PathOrBool | Self::Bool if value.is_boolean() => Ok(()),
            Self::PathOrBool => {
                check_path(value).map_err(|reason| format!("{reason}, true or false"))
            }
            Self::Bool => Err("must be true or false".into()),
            Self::UnsignedId { min } => {
                let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
                let reason = || format!("must be a whole number from {min} to {}", u64::MAX);
                number.filter(|id| *id >= min).map(drop).ok_or_else(reason)
            }
            Self::Integer(min, max) => integer(value, min, max).map(drop),
            Self::OddInteger(min, max) => match integer(value, min, max)? % 2 {
                0 => Err("must be odd".into()),
                _ => Ok(()),
            },
            Self::Seconds(min, max) | Self::Retention(min, max) => match value.as_f64() {
                Some(seconds) if (min..=max).contains(&seconds) => Ok(()),
                _ => Err(format!("must be seconds from {min} to {max}")),
            },
            Self::Keyword(keywords @ [_, ..]) => match value.as_str() {
                Some(keyword) if keywords.contains(&keyword) => Ok(()),
                _ => Err(format!("must be one of {}", keywords.join(", "))),
            },
            Self::Secret | Self::Keyword([]) => match value.as_str() {
                Some(text) if !text.is_empty() => Ok(()),
                _ => Err("must be text".into()),
            },
            Self::DnsName => match value.as_str() {
                Some(name) if !name.contains('*') && is_name_pattern(name) => Ok(()),
                _ => Err("must be one DNS name".into()),
            },
            Self::NamePatterns => match value.as_array() {
                Some(names) if names.iter().all(is_name_pattern_value) => Ok(()),
                _ => Err("must be a list of names, IP addresses, or *.DOMAIN".into()),
            },
            Self::Networks => check_networks(value),
            Self::Keepalive => match value.as_array().map(Vec::as_slice) {
                Some(parts @ [_, _, _])
                    if parts
                        .iter()
                        .all(|part| integer(part, 1, MAX_KEEPALIVE).is_ok()) =>
                {
                    Ok(())
                }
                _ => Err(format!(
                    "must be three whole numbers from 1 to {MAX_KEEPALIVE}"
                )),
            },
            Self::Environment => check_environment(value),
        }
    }
}

/// Describes the valid values for documentation.
impl fmt::Display for ValueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address | Self::ListenAddress => f.write_str("HOST:PORT"),
            Self::AddressList => f.write_str("list of HOST:PORT"),
            Self::Path => f.write_str("path"),
            Self::PathOrBool => f.write_str("path, true or false"),
            Self::UnsignedId { min } => write!(f, "64-bit integer from {min}"),
            Self::Integer(min, max) => write!(f, "integer, {min} to {max}"),
            Self::OddInteger(min, max) => write!(f, "odd integer, {min} to {max}"),
            Self::Seconds(min, max) => write!(f, "seconds, {min} to {max}"),
            Self::Retention(min, _) => {
                write!(f, "text with a unit, from {min}s; or seconds, from a day")
            }
            Self::Bool => f.write_str("true or false"),
            Self::Secret | Self::Keyword([]) => f.write_str("text"),
            Self::Keyword(keywords) => f.write_str(&keywords.join(", ")),
            Self::DnsName => f.write_str("host name"),
            Self::NamePatterns => f.write_str("list of names, IP addresses or *.DOMAIN"),
            Self::Networks => f.write_str("list of IP addresses or networks"),
            Self::Keepalive => write!(f, "three integers, 1 to {MAX_KEEPALIVE}"),
            Self::Environment => f.write_str("names and values"),
        }
    }
}

fn integer(value: &Value, min: u64, max: u64) -> Result<u64, String> {
    value
        .as_u64()
        .filter(|number| (min..=max).contains(number))
        .ok_or_else(|| format!("must be a whole number from {min} to {max}"))
}

fn text(value: &Value) -> Result<&str, String> {
    value.as_str().ok_or_else(|| "must be HOST:PORT".into())
}

/// A wrong value may be a URL with a secret, such as that of a node in place of its address.
pub(super) fn without_secrets(value: &Value) -> Value {
    match value {
        Value::String(text) => redacted(text).into(),
        Value::Array(values) => values.iter().map(without_secrets).collect(),
        other => other.clone(),
    }
}

fn check_address_list(value: &Value) -> Result<(), String> {
    let entries = value.as_array().ok_or("must be a list of HOST:PORT")?;
    if entries.len() > MAX_ADDRESSES {
        return Err(format!("must be at most {MAX_ADDRESSES} addresses"));
    }
    let mut known = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let address = text(entry)
            .and_then(address::advertised)
            .map_err(|reason| format!("entry {index}, {}: {reason}", without_secrets(entry)))?;
        if known.contains(&address) {
            return Err(format!(
                "must name each once: entry {index}, {entry}, is listed before"
            ));
        }
        known.push(address);
    }
    Ok(())
}

fn check_networks(value: &Value) -> Result<(), String> {
    let expected = r#"must be a list, such as ["10.0.0.0/24"]"#;
    for entry in value.as_array().ok_or(expected)? {
        if let Err(reason) = entry.as_str().ok_or(expected)?.parse::<Network>() {
            return Err(format!("{} {reason}", without_secrets(entry)));
        }
    }
    Ok(())
}

fn check_path(value: &Value) -> Result<(), String> {
    match value.as_str() {
        Some(text) if !text.is_empty() && !text.contains('\0') => Ok(()),
        _ => Err("must be a path in UTF-8".into()),
    }
}

/// Accepts the names that `dqlite secret revoke` accepts, because the status lists both together.
pub(super) fn check_revoked_names(value: &Value) -> Result<(), String> {
    let expected = "must be a list of names";
    for name in value.as_array().ok_or(expected)? {
        let name = name.as_str().ok_or(expected)?;
        canonical_name(name).map_err(|rule| format!("{expected}: {rule}"))?;
    }
    Ok(())
}

fn is_name_pattern_value(value: &Value) -> bool {
    value
        .as_str()
        .is_some_and(|text| is_name_pattern(text) || is_subject(text))
}

/// Returns true for a subject as `dqlite sessions` shows it, such as `CN=Jane Doe, O=Example`.
fn is_subject(text: &str) -> bool {
    let Some((attribute, value)) = text.split_once('=') else {
        return false;
    };
    ["CN", "C", "L", "ST", "O", "OU"].contains(&attribute)
        && !value.trim().is_empty()
        && !value.contains(char::is_control)
}

/// Returns true for a host name, an IP address, and `*.` followed by a domain.
fn is_name_pattern(text: &str) -> bool {
    let rest = text.strip_prefix("*.").unwrap_or(text);
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | ':');
    !rest.is_empty() && rest.chars().all(is_valid)
}

fn check_environment(value: &Value) -> Result<(), String> {
    let variables = value.as_object().ok_or("must map names to texts")?;
    for (name, value) in variables {
        if name.is_empty() || name.contains(['=', '\0']) {
            return Err(format!(
                "{name:?} cannot name a variable: a name must be text without = and NUL"
            ));
        }
        if value.as_str().is_none_or(|text| text.contains('\0')) {
            return Err(format!("the value of {name} must be text without NUL"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_patterns_are_validated() {
        for good in ["db1", "*.example.org", "10.0.0.1", "fd00::1"] {
            assert!(is_name_pattern(good), "{good:?}");
        }
        for bad in ["", "*", "*.", "a.*.b", "a b", "**.x", "db*"] {
            assert!(!is_name_pattern(bad), "{bad:?}");
        }
        assert!(is_subject("CN=shop-0a1b2c3d") && is_subject("O=Example, CN=Jane Doe"));
        assert!(!is_subject("CN=") && !is_subject("name=shop") && !is_subject("CN=a\nb"));
    }
}
