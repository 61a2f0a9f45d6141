//! The prepared statements of a session.
//!
//! A statement that has succeeded is prepared with its next use. The PREPARE request goes in front
//! of the text, so it takes no round trip of its own.

use dqlite_client::internal::fd::{Advice, Cache, finalize};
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

    /// Returns the id of a prepared statement. Without one, it may queue a PREPARE for later uses.
    pub(crate) fn choose(&mut self, statement: &Statement, session: &mut Session) -> Option<u32> {
        if !statement.is_preparable {
            return None;
        }

        let sql = &*statement.sql;
        match self.cache.look_up(sql) {
            Advice::Run(id) => return Some(id),
            Advice::Prepare if self.due.is_none() => {
                // If too many requests are outstanding, the statement stays unprepared.
                let queued = session.queue(&Request::Prepare { sql });
                self.due = queued.ok().map(|ticket| (ticket, sql.into()));
            }
            Advice::Prepare | Advice::Text => {}
        }
        None
    }

    /// Records the success of a statement that was sent as text.
    pub(crate) fn succeeded(&mut self, statement: &Statement) {
        if statement.is_preparable && statement.is_short() {
            self.cache.advise(&statement.sql);
        }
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
            // The statement is sent as text, and prepared again after another success.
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
