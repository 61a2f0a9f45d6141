//! Gives the protocol's table of PRAGMAs to the store, which does not know the protocol. PURE.

use dqlite_proto::sql::{Pragma, PragmaEffect};
use dqlite_store::PragmaKind;

/// The [`PragmaRule`](dqlite_store::PragmaRule) of each store of a node.
pub(crate) fn kind(name: &[u8], has_value: bool) -> PragmaKind {
    let pragma = Pragma { name, has_value };
    match pragma.effect() {
        PragmaEffect::Refused(reason) => PragmaKind::Refused(reason),
        PragmaEffect::Writes => PragmaKind::Writes,
        effect if effect.only_reads() => PragmaKind::Reads,
        _ => PragmaKind::Other,
    }
}
