//! A TCP proxy that makes Apache Kafka look like a service without the DescribeConfigs API.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

const DESCRIBE_CONFIGS: [u8; 2] = 32_u16.to_be_bytes();
const UNASSIGNED_API: [u8; 2] = 999_u16.to_be_bytes();

/// Forwards `address` to a plaintext listener until the process exits.
pub(crate) fn hide_describe_configs(address: SocketAddr, port: u16) {
    let listener = TcpListener::bind(address).unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            std::thread::spawn(move || forward(client, TcpStream::connect(("127.0.0.1", port))?));
        }
    });
}

fn forward(mut client: TcpStream, mut broker: TcpStream) -> io::Result<()> {
    let (requests, upstream) = (client.try_clone()?, broker.try_clone()?);
    std::thread::spawn(move || pipe(requests, upstream));
    // The first response is ApiVersions v3: correlation ID (4 bytes), error (2), count (1), then 7
    // bytes per API.
    let mut length = [0; 4];
    broker.read_exact(&mut length)?;

    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    broker.read_exact(&mut response)?;
    let api = response[7..].chunks_mut(7).find(|api| api.starts_with(&DESCRIBE_CONFIGS));
    api.unwrap()[..2].copy_from_slice(&UNASSIGNED_API);
    client.write_all(&[&length[..], &response].concat())?;
    pipe(broker, client)
}

fn pipe(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    let _ = io::copy(&mut from, &mut to);
    to.shutdown(Shutdown::Both)
}
