//! A connection in use, which returns to its pool.

use std::fmt;
use std::ops::{Deref, DerefMut};

use super::Connection;
use super::mode::{Link, clean_up};
use crate::address::Address;
use crate::clock;
use crate::connection::shared::{ConnectionCore, OwnedConnection};
use crate::pool::shared::{Checkout, PooledConnection, RESET_TIMEOUT};

/// A connection from a [`Pool`](super::Pool). Dropping it returns the connection.
///
/// If a transaction or a reply is unfinished, the connection is cleaned up first, or closed. With
/// tokio a task does that, and without a runtime the connection is closed. In the blocking API the
/// dropping thread does it.
pub struct Guard(pub(super) Option<Checkout<Connection>>);

/// Only `drop` takes the connection out of the guard.
const HELD: &str = "a guard holds its connection until it is dropped";

impl Guard {
    pub(super) fn lend(mut checkout: Checkout<Connection>) -> Self {
        checkout.connection_mut().core.begin_loan();
        Self(Some(checkout))
    }
}

impl Deref for Guard {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.0.as_ref().expect(HELD).connection()
    }
}

impl DerefMut for Guard {
    fn deref_mut(&mut self) -> &mut Connection {
        self.0.as_mut().expect(HELD).connection_mut()
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&**self).finish()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let Some(mut checkout) = self.0.take() else {
            return;
        };
        if checkout.connection().is_reusable() {
            checkout.give_back();
        } else if !checkout.connection().is_lost() {
            clean_up(async move {
                let deadline = clock::after(RESET_TIMEOUT);
                if checkout.connection_mut().core.reset(deadline).await.is_ok() {
                    checkout.give_back();
                }
            });
        }
    }
}

impl OwnedConnection<Link> for Guard {
    fn core(&self) -> &ConnectionCore<Link> {
        &self.core
    }

    fn core_mut(&mut self) -> &mut ConnectionCore<Link> {
        &mut self.core
    }
}

impl PooledConnection for Connection {
    type Driver = Link;

    fn new(core: ConnectionCore<Link>) -> Self {
        Self { core }
    }

    fn server(&self) -> &Address {
        self.core.leader().address()
    }

    fn is_reusable(&self) -> bool {
        self.core.is_reusable()
    }
}
