//! Keeps replies in the order of their requests, although both the engine and the gateway answer.

use std::collections::VecDeque;

use bytes::Bytes;

/// The outstanding replies of one connection.
///
/// ```text
/// requests   SELECT   OPEN ":memory:"   LEADER
/// slots      engine   local (refused)   engine
/// ```
///
/// A local reply is sent when all replies before it have been forwarded.
#[derive(Debug)]
pub struct ReplyQueue<T> {
    queue: VecDeque<Slot<T>>,
    engine: usize,
}

#[derive(Debug)]
enum Slot<T> {
    Engine(T),
    Local(Bytes),
}

impl<T> Default for ReplyQueue<T> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
            engine: 0,
        }
    }
}

impl<T> ReplyQueue<T> {
    /// Records a request that was forwarded to the engine, with the data that its reply needs.
    pub fn expect(&mut self, asked: T) {
        self.queue.push_back(Slot::Engine(asked));
        self.engine = self.engine.saturating_add(1);
    }

    /// Records a request that the gateway answers itself, with the whole reply.
    pub fn answer(&mut self, reply: Bytes) {
        self.queue.push_back(Slot::Local(reply));
    }

    /// Returns the next local reply if it may be sent. Call it until `None` after
    /// [`answer`](Self::answer) and after [`settle`](Self::settle).
    pub fn due(&mut self) -> Option<Bytes> {
        match self.queue.pop_front()? {
            Slot::Local(reply) => Some(reply),
            engine @ Slot::Engine(_) => {
                self.queue.push_front(engine);
                None
            }
        }
    }

    /// The data for the engine's next reply; `None` if none is outstanding.
    pub fn asked(&mut self) -> Option<&mut T> {
        self.queue.iter_mut().find_map(|slot| match slot {
            Slot::Engine(asked) => Some(asked),
            Slot::Local(_) => None,
        })
    }

    /// The data of the last request, if it was forwarded.
    pub fn last(&self) -> Option<&T> {
        match self.queue.back()? {
            Slot::Engine(asked) => Some(asked),
            Slot::Local(_) => None,
        }
    }

    /// Records that the engine's next reply is complete.
    pub fn settle(&mut self) -> Option<T> {
        match self.queue.pop_front()? {
            Slot::Engine(asked) => {
                self.engine = self.engine.saturating_sub(1);
                Some(asked)
            }
            // The engine's reply cannot overtake a local reply that may be sent.
            local @ Slot::Local(_) => {
                self.queue.push_front(local);
                None
            }
        }
    }

    /// Removes the last forwarded request, unless another one followed it.
    pub fn revoke(&mut self) -> bool {
        let last = matches!(self.queue.back(), Some(Slot::Engine(_)));
        if last {
            self.queue.pop_back();
            self.engine = self.engine.saturating_sub(1);
        }
        last
    }

    /// The number of outstanding replies.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns true if no reply is outstanding.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The number of replies that the engine has to send.
    pub const fn owed_by_engine(&self) -> usize {
        self.engine
    }
}

// The former name stays, for programs that use it.
pub use ReplyQueue as Slots;
