//! Streams between the nodes of a test. A filter can change, drop and repeat each message.

use std::collections::HashMap;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;

use dqlite_raft::{Peer, Raft, Stream, plain_stream};
use parking_lot::Mutex;

use crate::machine::numbers;

pub(crate) const ENTRIES: u64 = 1;
pub(crate) const ANSWER: u64 = 2;
pub(crate) const SNAPSHOT: u64 = 5;

/// A message of raft, as it is on the wire.
#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) kind: u64,
    pub(crate) header: Vec<u64>,
    pub(crate) data: Vec<u8>,
}

/// Returns the messages that arrive instead of one.
type Filter = Box<dyn FnMut(Message) -> Vec<Message> + Send>;
/// Returns the stream that raft gets instead of one.
type Wrapper = Box<dyn Fn(Box<dyn Stream>) -> Box<dyn Stream> + Send>;

#[derive(Default)]
pub(crate) struct Network {
    /// The running nodes by their ids, which are also their addresses.
    pub(crate) nodes: Mutex<HashMap<u64, Raft>>,
    filter: Mutex<Option<Filter>>,
    wrapper: Mutex<Option<Wrapper>>,
}

impl Network {
    pub(crate) fn filter(&self, filter: impl FnMut(Message) -> Vec<Message> + Send + 'static) {
        *self.filter.lock() = Some(Box::new(filter));
    }

    /// Drops the messages for which the function is true.
    pub(crate) fn lose(&self, is_lost: impl Fn(&Message) -> bool + Send + 'static) {
        self.filter(move |it| Vec::from_iter((!is_lost(&it)).then_some(it)));
    }

    pub(crate) fn isolate(&self, id: u64) {
        self.lose(move |message| message.from == id || message.to == id);
    }

    pub(crate) fn heal(&self) {
        *self.filter.lock() = None;
    }

    /// Applies to both ends of each stream that is opened from now on.
    pub(crate) fn wrap(&self, wrap: impl Fn(Box<dyn Stream>) -> Box<dyn Stream> + Send + 'static) {
        *self.wrapper.lock() = Some(Box::new(wrap));
    }

    fn stream(&self, socket: UnixStream) -> io::Result<Box<dyn Stream>> {
        let stream = plain_stream(socket)?;
        Ok(match &*self.wrapper.lock() {
            Some(wrap) => wrap(stream),
            None => stream,
        })
    }

    pub(crate) fn connect(self: &Arc<Self>, from: u64, to: u64) -> io::Result<Box<dyn Stream>> {
        let recipient = self.nodes.lock().get(&to).cloned();
        let recipient = recipient.ok_or(io::ErrorKind::ConnectionRefused)?;
        let ((sending, input), (output, receiving)) = (UnixStream::pair()?, UnixStream::pair()?);
        recipient.accept(peer(from), self.stream(receiving)?);
        let network = Arc::clone(self);
        thread::spawn(move || network.forward((from, to), &input, output));
        self.stream(sending)
    }

    fn forward(&self, ends: (u64, u64), input: &UnixStream, mut out: UnixStream) -> io::Result<()> {
        loop {
            let message = Message::read(ends, input)?;
            let arriving = match &mut *self.filter.lock() {
                Some(filter) => filter(message),
                None => vec![message],
            };
            arriving
                .iter()
                .try_for_each(|it| out.write_all(&it.bytes()))?;
        }
    }
}

impl Message {
    fn read((from, to): (u64, u64), mut input: &UnixStream) -> io::Result<Self> {
        let mut read = |bytes: u64| {
            let mut buffer = vec![0; usize::try_from(bytes).unwrap()];
            input.read_exact(&mut buffer).map(|()| buffer)
        };

        let preamble = numbers(&read(16)?);
        let (kind, header) = (preamble[0], numbers(&read(preamble[1])?));
        let data = read(match kind {
            ENTRIES => {
                let entries = header[5..].as_chunks::<2>().0.iter();
                let count = usize::try_from(header[4]).unwrap();
                entries.take(count).map(|entry| entry[1] >> 32).sum()
            }
            SNAPSHOT => header[5 + usize::try_from(header[4] / 8).unwrap()],
            _ => 0,
        })?;

        Ok(Self {
            from,
            to,
            kind,
            header,
            data,
        })
    }

    fn bytes(&self) -> Vec<u8> {
        let preamble = [self.kind, self.header.len() as u64 * 8];
        let words = preamble.iter().chain(&self.header);
        let mut bytes: Vec<u8> = words.flat_map(|word| word.to_le_bytes()).collect();
        bytes.extend(&self.data);
        bytes
    }

    /// Removes the flags that an upstream node would not send.
    pub(crate) fn unmodified(mut self) -> Self {
        if self.kind == ANSWER {
            self.header[3] &= u64::from(u32::MAX);
        }
        self
    }
}

pub(crate) fn peer(id: u64) -> Peer {
    let address = id.to_string();
    Peer { id, address }
}
