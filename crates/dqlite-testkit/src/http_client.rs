//! A small client for SQL over HTTP, for the chaos test and the benchmarks.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};

/// A connection that is kept for many requests.
#[derive(Debug)]
pub struct HttpClient {
    stream: BufReader<TcpStream>,
    /// The header of a request, up to the value of its length.
    head: String,
}

impl HttpClient {
    /// `timeout` limits the connect, and each wait for the node.
    pub fn connect(address: SocketAddr, database: &str, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;

        let line = format!("POST /{database}/v3/pipeline HTTP/1.1");
        Ok(Self {
            stream: BufReader::new(stream),
            head: format!("{line}\r\nHost: {address}\r\nContent-Length: "),
        })
    }

    /// Sends a pipeline. Returns the status and the body of the response.
    pub fn post(&mut self, body: &str) -> io::Result<(u16, Vec<u8>)> {
        let request = format!("{}{}\r\n\r\n{body}", self.head, body.len());
        self.stream.get_mut().write_all(request.as_bytes())?;

        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        let status = line.split(' ').nth(1).and_then(|it| it.parse().ok());
        let status = status.ok_or(io::ErrorKind::UnexpectedEof)?;

        let mut length = 0;
        while line != "\r\n" {
            line.clear();
            if self.stream.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(value) = line.strip_prefix("content-length: ") {
                length = value.trim().parse().map_err(io::Error::other)?;
            }
        }

        let mut body = vec![0; length];
        self.stream.read_exact(&mut body)?;
        Ok((status, body))
    }
}

/// A statement whose arguments are integers.
pub fn stmt(sql: &str, arguments: &[i64]) -> Value {
    let integer = |number: &i64| json!({ "type": "integer", "value": number.to_string() });
    json!({ "sql": sql, "args": arguments.iter().map(integer).collect::<Value>() })
}

/// The request for one statement.
pub fn execute(stmt: &Value) -> Value {
    json!({ "type": "execute", "stmt": stmt })
}

/// The request for statements in one transaction, as `@libsql/client` sends it. Its last two steps
/// are the COMMIT and the ROLLBACK.
pub fn transaction(stmts: &[Value]) -> Value {
    let succeeded = |step: usize| json!({ "type": "ok", "step": step });
    let mut steps = vec![json!({ "stmt": stmt("BEGIN IMMEDIATE", &[]) })];
    for stmt in stmts.iter().chain([&stmt("COMMIT", &[])]) {
        steps.push(json!({ "stmt": stmt, "condition": succeeded(steps.len() - 1) }));
    }

    let failed = json!({ "type": "not", "cond": succeeded(steps.len() - 1) });
    steps.push(json!({ "stmt": stmt("ROLLBACK", &[]), "condition": failed }));
    json!({ "type": "batch", "batch": { "steps": steps } })
}
