//! How many changed rows the feed records before it reports their tables as altered. PURE.
//!
//! The rows of a statement wait in the node's memory, and a reader holds those of a transaction.

const MAX_STATEMENT_BYTES: usize = 128 << 20;
const MAX_TRANSACTION_BYTES: usize = 400 << 20;

/// The limits of a node. The default is that of a node without a memory limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    pub(super) memory_limit: Option<u64>,
}

/// What one statement may collect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Allowance {
    /// The bytes of the old and new rows.
    pub(super) row_bytes: usize,
    /// The same with the collector's own lists, which are larger than narrow rows.
    pub(super) memory_bytes: usize,
}

impl Budget {
    /// The allowance of a statement whose transaction has recorded so many bytes.
    pub(super) fn allowance(self, recorded_bytes: usize) -> Allowance {
        let limit = self.memory_limit.and_then(|it| it.try_into().ok());
        let limit = limit.unwrap_or(usize::MAX);
        let of_transaction = MAX_TRANSACTION_BYTES.min(limit / 2);

        Allowance {
            row_bytes: MAX_STATEMENT_BYTES.min(of_transaction.saturating_sub(recorded_bytes)),
            // The rows exist twice while they are encoded.
            memory_bytes: limit / 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowance_follows_the_memory_limit_and_the_earlier_statements() {
        for (limit, recorded, rows, memory) in [
            (64, 0, 32, 16),
            (64, 30, 2, 16),
            (64, 33, 0, 16),
            (2048, 0, 128, 512),
            (2048, 300, 100, 512),
        ] {
            let budget = Budget {
                memory_limit: Some(limit << 20),
            };
            let expected = Allowance {
                row_bytes: rows << 20,
                memory_bytes: memory << 20,
            };
            assert_eq!(budget.allowance(recorded << 20), expected);
        }
    }
}
