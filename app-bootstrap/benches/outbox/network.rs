//! A loopback proxy that makes the database seem distant.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Forwards connections to `server` until the process ends, and adds half of `round_trip` in each
/// direction.
pub(crate) fn delayed(server: String, round_trip: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(&server).expect("PostgreSQL");
            forward(&client, &server, round_trip / 2);
            forward(&server, &client, round_trip / 2);
        }
    });
    address
}

#[expect(clippy::disallowed_methods, reason = "tokio's timers round up to whole milliseconds")]
fn forward(from: &TcpStream, to: &TcpStream, delay: Duration) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().expect("a socket"));
    to.set_nodelay(true).expect("a socket option");
    let (sender, in_transit) = mpsc::sync_channel(1_024);
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now(), buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });

    thread::spawn(move || {
        for (sent, bytes) in in_transit {
            thread::sleep(delay.saturating_sub(sent.elapsed()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
