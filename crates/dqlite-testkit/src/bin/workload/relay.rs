//! Delays connections as a network does, on kernels with and without `netem`.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 256 * 1024;
/// The number of chunks on their way at which the sender waits.
const MAX_CHUNKS: usize = 256;

/// Forwards each connection to `to`. Its data arrives `delay` later, in both directions.
pub(crate) fn serve(listener: &TcpListener, to: SocketAddr, delay: Duration) {
    for near in listener.incoming().flatten() {
        // If the server does not listen yet, its peer sees a closed connection and tries again.
        drop(TcpStream::connect(to).and_then(|far| {
            forward(near.try_clone()?, far.try_clone()?, delay);
            forward(far, near, delay);
            Ok(())
        }));
    }
}

/// One thread receives while another waits, so that the delay does not limit the throughput.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let _ = to.set_nodelay(true);
    let (sender, chunks) = sync_channel(MAX_CHUNKS);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let chunk = (Instant::now() + delay, buffer[..length].to_vec());
            if sender.send(chunk).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        to.shutdown(Shutdown::Both)
    });
}
