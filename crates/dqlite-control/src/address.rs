//! Checks addresses, `HOST:PORT`, and brings them into the form in which they are compared.

use std::path::Path;

use dqlite_client::Address;
use dqlite_client::internal::secrets::redacted;

/// Checks an address that others connect to. The result can be compared.
pub fn advertised(text: &str) -> Result<String, String> {
    if Address::is_wildcard(text) {
        return Err("use the address that others dial; bind_address may be a wildcard".into());
    }
    let checked = Address::advertised(text);
    let canonical = checked.map(|address| address.canonical());
    canonical.map_err(|error| reason(text, &error))
}

/// Checks an address to listen on, whose host may be a wildcard. The result can be bound.
pub fn to_listen_on(text: &str) -> Result<String, String> {
    Address::to_listen_on(text).map_err(|error| reason(text, &error))
}

/// Returns the form in which addresses are compared. An invalid address is returned unchanged.
pub fn canonical(text: &str) -> String {
    Address::advertised(text).map_or_else(|_| text.to_owned(), |address| address.canonical())
}

/// Returns the host of an address, without brackets.
pub fn host(text: &str) -> String {
    let address = Address::parse(text).ok();
    let host = address.and_then(|address| address.host().map(str::to_owned));
    host.unwrap_or_else(|| text.to_owned())
}

/// Returns an address on which all programs of a single node agree, and which no other project has.
/// It is only a name, because a node with this address opens no port.
pub fn of_single_node(data_dir: &Path) -> String {
    const PORT: u16 = 19001;

    // The directory may not exist yet, and its address must not change when it does.
    let mut path = data_dir.to_owned();
    for known in data_dir.ancestors() {
        if let (Ok(mut real), Ok(rest)) = (known.canonicalize(), data_dir.strip_prefix(known)) {
            real.extend(rest);
            path = real;
            break;
        }
    }

    let bytes = hmac_sha256::Hash::hash(path.as_os_str().as_encoded_bytes());
    format!(
        "127.{}.{}.{}:{PORT}",
        bytes[0] % 250 + 1,
        bytes[1],
        bytes[2] % 250 + 1
    )
}

/// Returns the message of `error` without the address, which the caller's message contains.
fn reason(text: &str, error: &dqlite_client::Error) -> String {
    let message = error.to_string();
    let prefix = format!("address {:?}: ", redacted(text));
    let reason = message.strip_prefix(&prefix).unwrap_or(&message);
    if reason.contains("HOST:PORT") {
        return reason.to_owned();
    }
    format!("must be HOST:PORT: {reason}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_node_has_the_address_that_earlier_releases_give_it() {
        assert_eq!(
            of_single_node(Path::new("/no-such-folder/app")),
            "127.141.194.145:19001"
        );
    }

    #[test]
    fn malformed_addresses_are_rejected() {
        let malformed = [
            "",
            ":",
            "host",
            "host:",
            ":9001",
            "host:0",
            "host:65536",
            "host:99999",
            "host:+1",
            "host:-1",
            "host: 1",
            "host:1 ",
            "ho st:1",
            "::1:9001",
            "[::1]",
            "[::1:9001",
            "[x]:1",
            "1.2.3:1",
            "256.1.1.1:1",
            "@name",
            "@name:1",
            "host:9001\0",
            "http://h:1",
            "*:0",
        ];
        for text in malformed {
            assert!(advertised(text).is_err(), "{text:?} was accepted");
            assert!(to_listen_on(text).is_err(), "{text:?} was accepted");
            assert!(!advertised(text).unwrap_err().contains("address \""));
        }
    }

    #[test]
    fn wildcards_are_for_listening_only() {
        for text in [
            "0.0.0.0:9001",
            "[::]:9001",
            "[0:0:0:0:0:0:0:0]:9001",
            "*:9001",
        ] {
            let reason = advertised(text).unwrap_err();
            assert!(reason.contains("bind_address"), "{text}");
            assert!(to_listen_on(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn equal_addresses_have_one_canonical_form() {
        assert_eq!(
            advertised("DB1.internal:9001").unwrap(),
            "db1.internal:9001"
        );
        assert_eq!(advertised("[0:0::1]:09001").unwrap(), "[::1]:9001");
        assert_eq!(to_listen_on("*:9001").unwrap(), "0.0.0.0:9001");
        assert_eq!(to_listen_on("[::]:9001").unwrap(), "[::]:9001");
        assert_eq!(canonical("no address"), "no address");
    }
}
