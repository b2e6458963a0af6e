//! A TCP proxy that loses chosen responses.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;

/// Forwards connections to `upstream` and returns the proxy's port. Before each chunk of a
/// response, `cut` is called with the connection's history, including that chunk; it may clear the
/// history. If it returns true, the chunk is dropped and the connection is closed.
pub(crate) fn proxy(
    upstream: String,
    cut: impl Fn(&mut Vec<u8>) -> bool + Send + Sync + 'static,
) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();

    let cut = Arc::new(cut);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&upstream) else {
                continue;
            };

            let (from, to, cut) =
                (client.try_clone().unwrap(), server.try_clone().unwrap(), cut.clone());
            std::thread::spawn(move || forward(from, to, |_| false));
            std::thread::spawn(move || {
                let mut history = Vec::new();
                forward(server, client, |chunk| {
                    history.extend(chunk);
                    cut(&mut history)
                });
            });
        }
    });
    port
}

pub(crate) fn contains(bytes: &[u8], part: &str) -> bool {
    bytes.windows(part.len()).any(|window| window == part.as_bytes())
}

fn forward(mut from: TcpStream, mut to: TcpStream, mut cut: impl FnMut(&[u8]) -> bool) {
    to.set_nodelay(true).unwrap();
    let mut buffer = [0; 16_384];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if cut(&buffer[..length]) || to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    // Either side may be closed already.
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}
