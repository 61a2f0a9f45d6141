//! The least that requests over TCP cost: a thread for each client, and no SQL or replication.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::thread;

/// About the size of a prepared statement's request.
const MESSAGE_BYTES: usize = 32;

#[derive(Clone, Copy)]
pub(crate) enum Request {
    Statement,
    /// Takes the server's only lock.
    Begin,
    /// Releases it.
    Commit,
}

pub(crate) fn serve(listener: &TcpListener) {
    for client in listener.incoming().flatten() {
        thread::spawn(move || answer(client));
    }
}

/// Returns a function that sends these requests, and waits for the reply to each.
pub(crate) fn connect(
    address: &str,
    requests: &'static [Request],
) -> io::Result<impl FnMut() -> io::Result<()> + use<>> {
    let mut server = TcpStream::connect(address)?;
    server.set_nodelay(true)?;
    Ok(move || {
        requests.iter().try_for_each(|request| {
            let mut message = [*request as u8; MESSAGE_BYTES];
            server.write_all(&message)?;
            server.read_exact(&mut message)
        })
    })
}

fn answer(mut client: TcpStream) -> io::Result<()> {
    static WRITE_LOCK: Mutex<()> = Mutex::new(());
    client.set_nodelay(true)?;
    let (mut message, mut held) = ([0; MESSAGE_BYTES], None);
    loop {
        client.read_exact(&mut message)?;
        if message[0] == Request::Begin as u8 {
            held = Some(WRITE_LOCK.lock());
        } else if message[0] == Request::Commit as u8 {
            drop(held.take());
        }
        client.write_all(&message)?;
    }
}
