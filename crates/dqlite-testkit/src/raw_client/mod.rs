//! A protocol client that sends exactly what a test says, well-formed or not.
//!
//! There are two ways to read: [`RawClient::reply`] returns the messages of a reply as they are and
//! an error if none comes; [`RawClient::answer`] decodes the reply, and the end of the connection
//! or silence is a result as well.

mod answer;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::framing::HANDSHAKE;
use dqlite_proto::{
    Bytes, Failure, Header, Limits, NodeInfo, ParamsRef, Request, RequestKind, Response,
    ResponseKind, message, reply_matching, rows,
};

pub use answer::Answer;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for one reply, unless the client has another one.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for the reply to a question about the cluster.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);
/// If nothing more arrives for this long, the server waits for the client to read.
const SETTLED_AFTER: Duration = Duration::from_millis(300);
const FAILURE_TEXT_LIMIT: usize = 64 << 10;

/// One connection over TCP.
#[derive(Debug)]
pub struct RawClient {
    /// `None` if the server could not be reached.
    socket: Option<TcpStream>,
    timeout: Duration,
}

/// The last message of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// Its header.
    pub header: Header,
    /// Its body.
    pub body: Bytes,
    /// The number of messages of the whole reply.
    pub messages: usize,
}

impl RawClient {
    /// Connects without a handshake.
    pub fn silent(address: &str) -> io::Result<Self> {
        let mut resolved = address.to_socket_addrs()?;
        let address = resolved.next().ok_or(ErrorKind::AddrNotAvailable)?;
        let socket = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self {
            socket: Some(socket),
            timeout: REPLY_TIMEOUT,
        })
    }

    /// A client of a server that could not be reached: every answer is [`Answer::Closed`].
    pub const fn unreachable() -> Self {
        Self {
            socket: None,
            timeout: REPLY_TIMEOUT,
        }
    }

    /// Connects and sends the handshake.
    pub fn dial(address: &str) -> io::Result<Self> {
        let mut client = Self::silent(address)?;
        client.send_bytes(&HANDSHAKE.to_le_bytes())?;
        Ok(client)
    }

    /// Connects and opens a database.
    pub fn open(address: &str, database: &str) -> io::Result<Self> {
        let mut client = Self::dial(address)?;
        client.ask(&Request::open(database))?;
        Ok(client)
    }

    /// Waits this long for each reply.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// The socket.
    ///
    /// # Panics
    ///
    /// If the server could not be reached.
    pub fn stream(&mut self) -> &mut TcpStream {
        self.socket.as_mut().expect("a connection")
    }

    /// Sends any bytes.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        let socket = self.socket.as_mut().ok_or(ErrorKind::NotConnected)?;
        socket.write_all(bytes)
    }

    /// Sends requests in one write.
    pub fn send(&mut self, requests: &[Request<'_>]) -> io::Result<()> {
        self.send_bytes(&encode(requests))
    }

    /// Sends a message with any header and body. If the connection is broken, the answer tells.
    pub fn send_message(&mut self, kind: u8, schema: u8, body: &[u8]) {
        let words = u32::try_from(body.len() / 8).unwrap_or(u32::MAX);
        let header = Header {
            words,
            kind,
            schema,
        };
        drop(self.send_bytes(&[&header.encode(), body].concat()));
    }

    /// Reads a whole reply, of as many messages as it has.
    pub fn reply(&mut self) -> io::Result<Reply> {
        let mut messages = 0;
        loop {
            let (header, body) = self.message()?;
            messages += 1;
            let is_part =
                header.kind == ResponseKind::ROWS.0 && body.ends_with(&rows::PART.to_le_bytes());
            if !is_part {
                return Ok(Reply {
                    header,
                    body,
                    messages,
                });
            }
        }
    }

    /// Reads one message.
    pub fn message(&mut self) -> io::Result<(Header, Bytes)> {
        let deadline = Instant::now() + self.timeout;
        let mut header = [0; 8];
        self.read_exact(&mut header, deadline)?;
        let header = Header::decode(header);
        let bytes = usize::try_from(header.body_bytes()).map_err(io::Error::other)?;
        let mut body = vec![0; bytes];
        self.read_exact(&mut body, deadline)?;
        Ok((header, body.into()))
    }

    /// Sends one request and reads its reply; a failure is an error with its text.
    pub fn ask(&mut self, request: &Request<'_>) -> io::Result<Reply> {
        self.send(&[*request])?;
        let reply = self.reply()?;
        match reply.failure() {
            Some(failure) => Err(io::Error::other(failure)),
            None => Ok(reply),
        }
    }

    /// Runs one statement that returns no rows; a failure is an error with its text.
    pub fn run(&mut self, sql: &str) -> io::Result<Reply> {
        self.ask(&exec(sql))
    }

    /// Sends a message with any header and body, and reads the answer.
    pub fn ask_message(&mut self, kind: u8, schema: u8, body: &[u8]) -> Answer {
        self.send_message(kind, schema, body);
        self.answer()
    }

    /// Sends a request and reads the answer.
    pub fn try_ask(&mut self, request: &Request<'_>) -> Answer {
        drop(self.send(&[*request]));
        self.answer()
    }

    /// Opens a database.
    pub fn open_database(&mut self, name: &str) -> Answer {
        self.try_ask(&Request::open(name))
    }

    /// Runs one statement that returns no rows.
    pub fn exec(&mut self, sql: &str) -> Answer {
        self.try_ask(&exec(sql))
    }

    /// Runs one statement that returns rows.
    pub fn query(&mut self, sql: &str) -> Answer {
        self.try_ask(&query(sql))
    }

    /// Sends a query and does not wait for the answer.
    pub fn start_query(&mut self, sql: &str) {
        drop(self.send(&[query(sql)]));
    }

    /// Prepares a statement.
    pub fn prepare(&mut self, sql: &str) -> Answer {
        self.try_ask(&Request::Prepare { sql })
    }

    /// Sends EXEC, QUERY or FINALIZE for a prepared statement without parameters.
    pub fn run_prepared(&mut self, kind: RequestKind, statement: u32) -> Answer {
        let params = ParamsRef::NONE;
        self.try_ask(&match kind {
            RequestKind::EXEC => Request::Exec { statement, params },
            RequestKind::QUERY => Request::Query { statement, params },
            _ => Request::Finalize { statement },
        })
    }

    /// Asks for the files of a database.
    pub fn dump(&mut self, name: &str) -> Answer {
        self.try_ask(&Request::Dump { name })
    }

    /// Returns true if the server closes the connection and sends nothing more.
    pub fn is_closed(&mut self) -> io::Result<bool> {
        let timeout = self.timeout;
        let socket = self.stream();
        socket.set_read_timeout(Some(timeout))?;
        match socket.read(&mut [0; 1]) {
            Ok(read) => Ok(read == 0),
            Err(reason) if reason.kind() == ErrorKind::ConnectionReset => Ok(true),
            Err(reason) => Err(reason),
        }
    }

    /// Waits until nothing more arrives, without reading any of it.
    pub fn wait_until_settled(&self) {
        let mut bytes = vec![0; 16 << 20];
        let mut last = 0;
        let deadline = Instant::now() + self.timeout;
        while let Some(socket) = self.socket.as_ref().filter(|_| Instant::now() < deadline) {
            let arrived = socket.peek(&mut bytes).unwrap_or_default();
            if arrived > 0 && arrived == last {
                return;
            }
            last = arrived;
            thread::sleep(SETTLED_AFTER);
        }
    }

    fn read_exact(&mut self, mut into: &mut [u8], deadline: Instant) -> io::Result<()> {
        let socket = self.socket.as_mut().ok_or(ErrorKind::NotConnected)?;
        while !into.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
            match socket.read(into) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(read) => into = &mut into[read..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Reply {
    /// The type of the message.
    pub const fn kind(&self) -> ResponseKind {
        ResponseKind(self.header.kind)
    }

    /// The failure, if it is one.
    pub fn failure(&self) -> Option<Failure> {
        let failed = self.kind() == ResponseKind::FAILURE;
        failed
            .then(|| reply_matching::failure(&self.body, FAILURE_TEXT_LIMIT).ok())
            .flatten()
    }

    /// The code of the failure, or 0 for a success.
    pub fn code(&self) -> u64 {
        self.failure().map_or(0, |failure| failure.code.0)
    }

    /// The decoded message.
    pub fn decode(&self) -> io::Result<Response> {
        let limits = Limits::default();
        let asked = message::DecodeContext::new(&limits);
        Response::decode(self.header, &self.body, &asked).map_err(io::Error::other)
    }
}

/// The bytes of requests.
///
/// # Panics
///
/// If a request cannot be encoded.
pub fn encode(requests: &[Request<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for request in requests {
        request
            .encode(0, &mut bytes)
            .expect("a request that can be encoded");
    }
    bytes
}

/// `EXEC_SQL` without parameters.
pub const fn exec(sql: &str) -> Request<'_> {
    Request::ExecSql {
        sql,
        params: ParamsRef::NONE,
    }
}

/// `QUERY_SQL` without parameters.
pub const fn query(sql: &str) -> Request<'_> {
    Request::QuerySql {
        sql,
        params: ParamsRef::NONE,
    }
}

/// Sends one request on a new connection; a failure is an error with its text.
pub fn ask(address: &str, request: &Request<'_>) -> io::Result<Response> {
    let mut client = RawClient::dial(address)?.with_timeout(QUESTION_TIMEOUT);
    client.ask(request)?.decode()
}

/// The address of the leader, as this node knows it.
pub fn leader(address: &str) -> io::Result<Option<String>> {
    match ask(address, &Request::Leader)? {
        Response::Server { id, address } => Ok((id != 0).then_some(address)),
        other => Err(unexpected(&other)),
    }
}

/// The members, as this node knows them.
pub fn members(address: &str) -> io::Result<Vec<NodeInfo>> {
    match ask(address, &Request::cluster())? {
        Response::Servers(members) => Ok(members),
        other => Err(unexpected(&other)),
    }
}

/// Names and contents of the files of a database, as this node has them.
pub fn dump(address: &str, database: &str) -> io::Result<Vec<(String, Vec<u8>)>> {
    match ask(address, &Request::Dump { name: database })? {
        Response::Files(files) => Ok(files
            .into_iter()
            .map(|file| (file.name, file.content.to_vec()))
            .collect()),
        other => Err(unexpected(&other)),
    }
}

fn unexpected(response: &Response) -> io::Error {
    io::Error::other(format!("unexpected reply of type {}", response.kind()))
}

/// A word of a message body.
pub fn word(number: u64) -> Vec<u8> {
    number.to_le_bytes().to_vec()
}

/// A text of a message body: it ends with NUL and fills whole words.
pub fn text(text: &str) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    bytes.resize((text.len() / 8 + 1) * 8, 0);
    bytes
}
