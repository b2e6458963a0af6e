//! A TCP proxy that makes Apache Kafka look like a service without the DescribeConfigs API.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

const DESCRIBE_CONFIGS: [u8; 2] = 32_u16.to_be_bytes();
const UNASSIGNED_API: [u8; 2] = 999_u16.to_be_bytes();
/// An ApiVersions v3 response starts with a correlation id (4 bytes), an error (2) and a count (1).
const API_LIST_OFFSET: usize = 7;
/// Each entry has the API's key (2 bytes), two versions (2 each) and a tag count (1).
const API_ENTRY_BYTES: usize = 7;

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

    // The first response lists the supported APIs. Replace the key of DescribeConfigs in it.
    let mut length = [0; 4];
    broker.read_exact(&mut length)?;

    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    broker.read_exact(&mut response)?;
    let api = response[API_LIST_OFFSET..]
        .chunks_mut(API_ENTRY_BYTES)
        .find(|api| api.starts_with(&DESCRIBE_CONFIGS));
    api.unwrap()[..2].copy_from_slice(&UNASSIGNED_API);
    client.write_all(&[&length[..], &response].concat())?;
    pipe(broker, client)
}

fn pipe(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    let _ = io::copy(&mut from, &mut to);
    to.shutdown(Shutdown::Both)
}
