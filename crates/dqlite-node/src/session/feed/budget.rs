//! How many changed rows the feed records before it reports their tables as altered. PURE.
//!
//! The rows of a statement wait in the node's memory, and a reader holds those of a transaction.

const MAX_TRANSACTION_BYTES: usize = 400 << 20;

/// The limits of a node. The default is that of a node without a memory limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    pub(super) memory_limit: Option<u64>,
}

/// What one statement may collect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Allowance {
    /// The bytes of the old and new rows, as the log has them.
    pub(super) row_bytes: usize,
    /// The memory for rows that are not encoded yet, with the collector's lists of them.
    pub(super) listed_bytes: usize,
}

impl Budget {
    /// The allowance of a statement whose transaction has recorded this many bytes.
    pub(super) fn allowance(self, recorded_bytes: usize) -> Allowance {
        let limit = self.memory_limit.and_then(|it| it.try_into().ok());
        let limit = limit.unwrap_or(usize::MAX);
        let of_transaction = MAX_TRANSACTION_BYTES.min(limit / 2);
        // No commit in one entry that grows its database is larger: three times its pages must fit
        // into five quarters of the limit. The cache and the log need most of the rest.
        let of_statement = limit / 12 * 5;

        Allowance {
            row_bytes: of_statement.min(of_transaction.saturating_sub(recorded_bytes)),
            // These rows exist twice while they are encoded.
            listed_bytes: limit / 5,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowance_follows_the_memory_limit_and_the_earlier_statements() {
        for (limit, recorded, rows, listed) in [
            (60, 0, 25, 12),
            (60, 28, 2, 12),
            (60, 31, 0, 12),
            (2000, 0, 400, 400),
            (2000, 300, 100, 400),
        ] {
            let budget = Budget {
                memory_limit: Some(limit << 20),
            };
            let expected = Allowance {
                row_bytes: rows << 20,
                listed_bytes: listed << 20,
            };
            assert_eq!(budget.allowance(recorded << 20), expected);
        }
    }
}
