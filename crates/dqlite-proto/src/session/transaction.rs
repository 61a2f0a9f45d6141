//! The transaction of a session, as its next session must know it. PURE.
//!
//! In doubt, a transaction counts as open. A driver then reports the loss of its session, instead
//! of running the rest of the transaction on another one.

use super::statement_class::Class;
use crate::extensions::transaction_status::TransactionStatus;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Transaction {
    #[default]
    None,
    /// Only this BEGIN has run, and it has taken no lock.
    ///
    /// A lock is an effect. After `BEGIN IMMEDIATE`, a program may read a counter on another
    /// connection. If another writer came between the two sessions, its increment would be lost.
    Begun(Box<str>),
    Open,
    /// A savepoint has begun the transaction. These are the savepoints, the outermost first.
    Savepoints(Vec<Box<[u8]>>),
}

impl Transaction {
    pub(super) const fn is_open(&self) -> bool {
        !matches!(self, Self::None)
    }

    pub(super) fn succeeded(&mut self, class: &Class) {
        match (&mut *self, class) {
            (_, Class::Commit | Class::Rollback) => *self = Self::None,
            (Self::None, Class::Begin(sql)) => *self = Self::Begun(sql.clone()),
            (Self::None, Class::Savepoint(name)) => *self = Self::Savepoints(vec![name.clone()]),
            (Self::Savepoints(names), Class::Savepoint(name)) => names.push(name.clone()),
            (Self::Savepoints(names), Class::Release(name)) => {
                match names.iter().rposition(|it| it == name) {
                    Some(0) => *self = Self::None,
                    Some(at) => names.truncate(at),
                    None => {}
                }
            }
            (Self::Savepoints(names), Class::RollbackTo(name)) => {
                if let Some(at) = names.iter().rposition(|it| it == name) {
                    names.truncate(at.saturating_add(1));
                }
            }
            (Self::Begun(_), _) | (_, Class::Begin(_) | Class::Lock) => *self = Self::Open,
            _ => {}
        }
    }

    /// Follows a failure after which the session goes on. Upstream servers report no `status`.
    pub(super) fn failed(&mut self, class: &Class, status: Option<TransactionStatus>) {
        match (&*self, status) {
            (_, Some(TransactionStatus::Idle)) => *self = Self::None,
            // A ROLLBACK fails only if there is no transaction.
            (_, None) if *class == Class::Rollback => *self = Self::None,
            // The program has seen the error, which can depend on the data.
            (Self::Begun(_), _) | (Self::None, Some(_)) => *self = Self::Open,
            _ => {}
        }
    }
}
