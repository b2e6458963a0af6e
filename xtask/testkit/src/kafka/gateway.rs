//! A proxy for one plaintext broker that edits its responses, to imitate other services and their faults.
//!
//! Invariant: requests pass unchanged, and clients that connect through it are told only of the advertised address.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// The protocol's API keys.
pub const PRODUCE: i16 = 0;
pub const METADATA: i16 = 3;
pub const DESCRIBE_CONFIGS: i16 = 32;
const FETCH: i16 = 1;
const HOST: &[u8] = b"127.0.0.1";

/// Gets an API key and a response without its length.
type Edit = Box<dyn FnMut(i16, &mut Vec<u8>) + Send>;

pub struct Gateway {
    pub address: SocketAddr,
    broker: SocketAddr,
    advertised: AtomicU16,
    edit: Mutex<Edit>,
}

impl Gateway {
    /// Starts a gateway that advertises itself.
    pub async fn to(broker: &str) -> Arc<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let gateway = Arc::new(Self {
            address,
            broker: broker.parse().unwrap(),
            advertised: address.port().into(),
            edit: Mutex::new(Box::new(|_, _| {})),
        });
        let shared = Arc::clone(&gateway);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).forward(client));
            }
        });
        gateway
    }

    /// Names this loopback address as the broker's.
    pub fn advertise(&self, address: SocketAddr) {
        self.advertised.store(address.port(), Ordering::Release);
    }

    /// Applies `edit` to every later response, instead of the previous one.
    pub fn edit(&self, edit: impl FnMut(i16, &mut Vec<u8>) + Send + 'static) {
        *self.edit.lock().unwrap() = Box::new(edit);
    }

    async fn forward(self: Arc<Self>, client: TcpStream) -> io::Result<()> {
        let broker = TcpStream::connect(self.broker).await?;
        client.set_nodelay(true)?;
        broker.set_nodelay(true)?;
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_broker, mut to_broker) = broker.into_split();
        // The API key of each pending request, by correlation id.
        let pending = Mutex::new(HashMap::new());
        let requests = async {
            loop {
                let request = read_frame(&mut from_client).await?;
                let key = i16::from_be_bytes([request[0], request[1]]);
                pending.lock().unwrap().insert(request[4..8].to_vec(), key);
                write_frame(&mut to_broker, &request).await?;
            }
        };
        let responses = async {
            loop {
                let mut response = read_frame(&mut from_broker).await?;
                let key = pending.lock().unwrap().remove(&response[..4]).unwrap();
                if key != FETCH {
                    let endpoint = |port: u16| [HOST, &i32::from(port).to_be_bytes()].concat();
                    let advertised = endpoint(self.advertised.load(Ordering::Acquire));
                    replace(&mut response, &endpoint(self.broker.port()), &advertised);
                }
                self.edit.lock().unwrap()(key, &mut response);
                write_frame(&mut to_client, &response).await?;
            }
        };
        tokio::select! {
            ended = requests => ended,
            ended = responses => ended,
        }
    }
}

/// Overwrites each occurrence of `old` with as many other bytes.
pub fn replace(bytes: &mut [u8], old: &[u8], new: &[u8]) {
    while let Some(start) = find(bytes, old) {
        bytes[start..][..old.len()].copy_from_slice(new);
    }
}

pub fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

/// Empties the broker list of a Metadata response in a flexible version.
pub fn remove_broker(metadata: &mut Vec<u8>) {
    let host = find(metadata, HOST).unwrap();
    // The list's length, the node id and the host's length precede it. The port, a null rack and no tags follow.
    metadata.splice(host - 6..host + HOST.len() + 6, [1]);
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; stream.read_u32().await?.try_into().unwrap()];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).unwrap().to_be_bytes();
    stream.write_all(&[&length, frame].concat()).await
}
