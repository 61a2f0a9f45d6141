//! The part of the status that every client may see. A field is private unless it is listed here.

use serde_json::{Map, Value, json};

use super::Status;

/// What a client without administration rights sees, besides [`PUBLIC_FIELDS`]. Other requests tell
/// it most of this. It gets no paths, no certificates, and no texts that may name them.
const PUBLIC_PARTS: [&str; 11] = [
    "schema",
    "now_ms",
    "leader",
    "members",
    "raft",
    "diverged_from",
    "reads",
    "shortages",
    "archive_pending",
    "commit",
    "disk_test",
];
const PUBLIC_FIELDS: [(&str, &[&str]); 4] = [
    (
        "node",
        &[
            "id",
            "cluster_id",
            "address",
            "version",
            "build",
            "state",
            "since_s",
            "refusal",
            "role",
            "elastic",
            "extensions",
        ],
    ),
    (
        "disk",
        &[
            "state",
            "ready",
            "free_bytes",
            "growth_bytes",
            "damaged_count",
            "diverged",
        ],
    ),
    ("process", &["rss", "memory_limit"]),
    ("revoked", &["digest", "replicated"]),
];
/// Stands for a text that may name databases, statements or paths.
const WITHHELD: &str = "only an administrator sees the details";

impl Status {
    /// The document for a client without administration rights. A client that `may_read_all`
    /// databases also gets the revoked names, for its backups.
    pub fn public_json(&self, may_read_all: bool) -> Value {
        let whole = self.to_json();
        let mut public = only(&whole, &PUBLIC_PARTS);
        for (name, fields) in PUBLIC_FIELDS {
            public[name] = only(&whole[name], fields);
        }
        if may_read_all && let Some(revoked) = &self.revoked {
            public["revoked"]["changes"] = json!(revoked.changes);
        }

        // Without these facts, the client would take a degraded cluster for a healthy one.
        if !self.blocked.is_empty() {
            public["blocked"] = json!([{ "text": WITHHELD }]);
        }
        if self.archive_error.is_some() {
            public["archive_error"] = WITHHELD.into();
        }
        public
    }

    /// Returns true if the node has sent only its [public part](Self::public_json).
    pub const fn is_public_part(&self) -> bool {
        self.engine.is_none()
    }
}

/// These fields of an object. Null stays null.
fn only(object: &Value, names: &[&str]) -> Value {
    let Some(object) = object.as_object() else {
        return Value::Null;
    };
    let listed = object
        .iter()
        .filter(|(name, _)| names.contains(&name.as_str()));
    let fields: Map<_, _> = listed
        .map(|(name, it)| (name.clone(), it.clone()))
        .collect();
    fields.into()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize as _;

    use super::*;

    #[test]
    fn public_part_has_all_listed_fields_and_no_private_text() {
        let whole = json!({
            "node": { "why": "private" },
            "engine": { "path": "private" },
            "disk": { "state": "full", "detail": "private", "damaged": ["private"] },
            "revoked": { "names": ["private"], "changes": { "private": 1 } },
            "blocked": [{ "text": "private" }],
            "archive_error": "private",
            "commit": {},
            "disk_test": {},
        });
        let status = Status::deserialize(whole).unwrap();
        let public = status.public_json(false);

        assert!(!public.to_string().contains("private"), "{public}");
        for name in PUBLIC_PARTS {
            assert!(public.get(name).is_some(), "{name}");
        }
        for (name, fields) in PUBLIC_FIELDS {
            assert_eq!(
                public[name].as_object().unwrap().len(),
                fields.len(),
                "{name}"
            );
        }

        let read = Status::deserialize(public).unwrap();
        assert!(read.is_public_part() && !status.is_public_part());
        assert_eq!(read.blocked[0].text, WITHHELD);
    }
}
