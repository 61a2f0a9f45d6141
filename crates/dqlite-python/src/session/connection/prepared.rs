//! The prepared statements of a session.
//!
//! A statement is prepared after it has succeeded twice. The PREPARE request follows the reply, so
//! no call waits for it.

use dqlite_client::fd::{Advice, Cache, finalize};
use dqlite_proto::{Event, Request, Response, Session, Ticket};

use crate::statement::Statement;

/// The prepared statements of one session.
#[derive(Debug)]
pub(crate) struct Prepared {
    cache: Cache,
    /// The outstanding PREPARE request, and its text.
    due: Option<(Ticket, Box<str>)>,
}

impl Prepared {
    /// Creates a cache for at most `max` statements.
    pub(crate) fn new(max: usize) -> Self {
        let cache = Cache::new(max);
        Self { cache, due: None }
    }

    /// The id of a prepared statement.
    pub(crate) fn id(&mut self, statement: &Statement) -> Option<u32> {
        self.cache.id(&statement.sql)
    }

    /// Records a success, and queues a PREPARE request after the second one. Returns true if it was
    /// queued.
    pub(crate) fn succeeded(&mut self, statement: &Statement, session: &mut Session) -> bool {
        if self.due.is_some() || !statement.is_preparable || !statement.is_short() {
            return false;
        }
        let sql = &*statement.sql;
        if self.cache.advise(sql) != Advice::Prepare {
            return false;
        }
        // If too many requests are outstanding, the statement stays unprepared.
        let queued = session.queue(&Request::Prepare { sql });
        self.due = queued.ok().map(|ticket| (ticket, sql.into()));
        self.due.is_some()
    }

    /// Handles the reply to its PREPARE request. Returns any other event.
    pub(crate) fn event(&mut self, event: Event, session: &mut Session) -> Option<Event> {
        let Some((_, sql)) = self.due.take_if(|(due, _)| *due == event.ticket()) else {
            return Some(event);
        };
        match event {
            Event::Reply {
                response: Response::Stmt { id, .. },
                ..
            } => self.keep(&sql, id, session),
            // The statement is sent as text, and prepared again after two more successes.
            _ => self.cache.forget(&sql),
        }
        None
    }

    fn keep(&mut self, sql: &str, id: u32, session: &mut Session) {
        if let Some(evicted) = self.cache.keep(sql, id) {
            finalize(session, evicted);
        }
    }
}
