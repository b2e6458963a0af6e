//! A proxy for one plaintext broker that edits its responses, to imitate other services and their
//! faults.
//!
//! Invariant: requests pass unchanged, and clients that connect through it are told only of the
//! advertised addresses. A cluster has one gateway for each broker, and those share the addresses.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// The protocol's API keys.
pub const PRODUCE: i16 = 0;
pub const FETCH: i16 = 1;
pub const METADATA: i16 = 3;
pub const DESCRIBE_CONFIGS: i16 = 32;
const API_VERSIONS: i16 = 18;
const HOST: &[u8] = b"127.0.0.1";

/// Gets an API key and a response without its length. A response that it empties is not sent.
type Edit = Box<dyn FnMut(i16, &mut Vec<u8>) + Send>;

/// The advertised port for each broker's own.
type Ports = Arc<Mutex<HashMap<u16, u16>>>;

pub struct Gateway {
    pub address: SocketAddr,
    broker: SocketAddr,
    advertised: Ports,
    edit: Mutex<Edit>,
    login_delay: Mutex<Duration>,
    /// The time that a mebibyte of responses takes.
    transfer_time: Mutex<Duration>,
}

impl Gateway {
    /// See [`Self::require_rebootstrap`].
    pub const REBOOTSTRAP_DELAY: Duration = Duration::from_secs(3);

    /// Starts a gateway that advertises itself.
    pub async fn to(broker: &str) -> Arc<Self> {
        Self::start(broker, Ports::default()).await
    }

    /// Starts another gateway into the same cluster.
    /// It advertises itself if it is the broker's first.
    pub async fn sibling(&self, broker: &str) -> Arc<Self> {
        Self::start(broker, Arc::clone(&self.advertised)).await
    }

    async fn start(broker: &str, advertised: Ports) -> Arc<Self> {
        let broker: SocketAddr = broker.parse().unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        advertised.lock().unwrap().entry(broker.port()).or_insert(address.port());

        let gateway = Arc::new(Self {
            address,
            broker,
            advertised,
            edit: Mutex::new(Box::new(|_, _| {})),
            login_delay: Mutex::default(),
            transfer_time: Mutex::default(),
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
        self.advertised.lock().unwrap().insert(self.broker.port(), address.port());
    }

    /// Applies `edit` to every later response, instead of the previous one.
    pub fn edit(&self, edit: impl FnMut(i16, &mut Vec<u8>) + Send + 'static) {
        *self.edit.lock().unwrap() = Box::new(edit);
    }

    /// Delays the handshake of every later connection, as a slow authentication service does.
    pub fn delay_logins(&self, delay: Duration) {
        *self.login_delay.lock().unwrap() = delay;
    }

    /// Delays every later response by this much per mebibyte, as a slow link does.
    pub fn slow_down(&self, transfer_time: Duration) {
        *self.transfer_time.lock().unwrap() = transfer_time;
    }

    /// Removes the brokers from every Metadata response, until the next edit.
    pub fn hide_brokers(&self) {
        self.edit(|key, response| {
            if key == METADATA {
                remove_brokers(response);
            }
        });
    }

    /// Removes Metadata from the supported APIs, as on a KRaft controller's listener, until the next
    /// edit.
    pub fn imitate_controller(&self) {
        // The list follows a correlation id (4 bytes), an error (2) and a count (1). Each entry has
        // the API's key (2), two versions (2 each) and a tag count (1).
        const LIST_OFFSET: usize = 7;
        const ENTRY_BYTES: usize = 7;
        const UNASSIGNED_API: i16 = 999;

        self.edit(|key, response| {
            let mut apis = response[LIST_OFFSET..].chunks_mut(ENTRY_BYTES);
            if key == API_VERSIONS
                && let Some(api) = apis.find(|api| api.starts_with(&METADATA.to_be_bytes()))
            {
                api[..2].copy_from_slice(&UNASSIGNED_API.to_be_bytes());
            }
        });
    }

    /// Answers Metadata with `REBOOTSTRAP_REQUIRED`, until the next edit.
    /// It needs version 13, which came with Kafka 4.0.
    ///
    /// librdkafka aborts if the error begins between a Metadata request and the DescribeTopics that
    /// follows it. Both look the same here, so none is answered for [`Self::REBOOTSTRAP_DELAY`],
    /// after which only plain requests can arrive.
    pub fn require_rebootstrap(&self) {
        const REBOOTSTRAP_REQUIRED: i16 = 129;
        let start = Instant::now();
        self.edit(move |key, response| match key {
            METADATA if start.elapsed() < Self::REBOOTSTRAP_DELAY => response.clear(),
            METADATA => {
                // Only an empty list of tags follows the error code.
                let code = response.len() - 3;
                response[code..][..2].copy_from_slice(&REBOOTSTRAP_REQUIRED.to_be_bytes());
            }
            _ => {}
        });
    }

    /// Replaces each broker's own host and port in a response with the advertised ones.
    fn rewrite_addresses(&self, response: &mut [u8]) {
        let endpoint = |port: u16| [HOST, &i32::from(port).to_be_bytes()].concat();
        for (own, advertised) in &*self.advertised.lock().unwrap() {
            replace(response, &endpoint(*own), &endpoint(*advertised));
        }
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
                // A request starts with its API key, its version and its correlation id.
                let key = i16::from_be_bytes([request[0], request[1]]);
                pending.lock().unwrap().insert(request[4..8].to_vec(), key);
                write_frame(&mut to_broker, &request).await?;
            }
        };

        // A connection's handshake starts with ApiVersions, so the first such response is delayed.
        let mut login_delay = Some(*self.login_delay.lock().unwrap());
        let responses = async {
            loop {
                let mut response = read_frame(&mut from_broker).await?;
                let key = pending.lock().unwrap().remove(&response[..4]).unwrap();
                if let Some(delay) = login_delay.take_if(|_| key == API_VERSIONS) {
                    crate::wait::pass(delay).await;
                }
                // Records may contain any bytes, so a fetch is never rewritten.
                if key != FETCH {
                    self.rewrite_addresses(&mut response);
                }

                let mebibytes = response.len() as f64 / f64::from(1 << 20);
                let delay = self.transfer_time.lock().unwrap().mul_f64(mebibytes);
                if !delay.is_zero() {
                    crate::wait::pass(delay).await;
                }

                self.edit.lock().unwrap()(key, &mut response);
                if !response.is_empty() {
                    write_frame(&mut to_client, &response).await?;
                }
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
fn remove_brokers(metadata: &mut Vec<u8>) {
    // A broker has its node id (4 bytes), its host's length (1), its host, its port (4), a null
    // rack (1) and no tags (1).
    const BEFORE_HOST: usize = 4 + 1;
    const BROKER_BYTES: usize = BEFORE_HOST + HOST.len() + 4 + 1 + 1;
    // The list starts with one byte that holds its length plus one.
    const EMPTY_LIST: u8 = 1;

    let list_start = find(metadata, HOST).unwrap() - BEFORE_HOST - 1;
    let brokers = usize::from(metadata[list_start] - 1);
    metadata.splice(list_start..=list_start + brokers * BROKER_BYTES, [EMPTY_LIST]);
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
