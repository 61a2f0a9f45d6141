//! `info.yaml`: the identity of a directory, in exactly the format of go-dqlite.

/// Follows the id in a directory of format 2, so that go-dqlite cannot parse the file.
pub const FORMAT_2_MARK: &str = " in format 2";
/// The first line while the log may have entries with differences. It is no valid YAML.
pub const DIFFERENCES_MARK: &str =
    "format 3: for a downgrade: run dqlite convert of 0.2.0 or later\n";

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredIdentity {
    /// Its id.
    pub id: u64,
    /// Its advertised address, as first configured.
    pub address: String,
}

impl StoredIdentity {
    /// The content of the file. go-dqlite always writes the role 0.
    pub fn render(&self) -> String {
        let quote = if self.address.starts_with(['[', '@']) {
            "'"
        } else {
            ""
        };
        format!(
            "ID: {}\nAddress: {quote}{}{quote}\nRole: 0\n",
            self.id, self.address
        )
    }

    /// The content of the file in a directory that has a page file.
    pub fn render_for_format_2(&self) -> String {
        self.render()
            .replacen('\n', &format!("{FORMAT_2_MARK}\n"), 1)
    }

    /// Accepts keys in any order and case, quotes and comments.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.replacen(FORMAT_2_MARK, "", 1);
        let text = text.replacen(DIFFERENCES_MARK, "", 1);
        let Entry { id, address } = from_yaml(&text)?;
        match (id, address.is_empty()) {
            (0, _) => Err("the id is 0".to_owned()),
            (_, true) => Err("no address".to_owned()),
            _ => Ok(Self { id, address }),
        }
    }
}

/// Also takes a number in quotes, as in `ID: '5'`.
pub(super) fn from_yaml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    serde_saphyr::from_str_with_options(text, options).map_err(|reason| reason.to_string())
}

#[derive(serde::Deserialize)]
struct Entry {
    #[serde(alias = "ID", alias = "Id")]
    id: u64,
    #[serde(alias = "Address", alias = "ADDRESS")]
    address: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(id: u64, address: &str) -> StoredIdentity {
        StoredIdentity {
            id,
            address: address.to_owned(),
        }
    }

    #[test]
    fn info_yaml_matches_go_dqlite() {
        for (info, text) in [
            (
                info(u64::MAX, "db1:9001"),
                "ID: 18446744073709551615\nAddress: db1:9001\nRole: 0\n",
            ),
            (
                info(7, "[::1]:9001"),
                "ID: 7\nAddress: '[::1]:9001'\nRole: 0\n",
            ),
        ] {
            assert_eq!(info.render(), text);
            assert_eq!(StoredIdentity::parse(text), Ok(info));
        }
    }

    #[test]
    fn info_yaml_accepts_other_spellings() {
        let text = "# by hand\naddress: \"127.0.0.1:9001\"\nid: 7\n";
        assert_eq!(StoredIdentity::parse(text), Ok(info(7, "127.0.0.1:9001")));
    }

    #[test]
    fn invalid_info_yaml_is_rejected() {
        for text in [
            "",
            "ID: 0\nAddress: a:1\n",
            "ID: 1\n",
            "ID: x\nAddress: a:1\n",
            "- 1\n",
        ] {
            assert!(StoredIdentity::parse(text).is_err(), "{text:?}");
        }
    }
}
