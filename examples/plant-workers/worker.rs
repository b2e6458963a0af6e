//! A NATS worker for the plant example. It answers each request to inspect a site, and approves the
//! sites whose names start with `hall`.
//!
//! Run `plant-worker PEER`, where `PEER` is this worker's name, with the server and its password in
//! `NATS_URL`.

use outbound_messaging_nats::{Connection, Settings, Worker};
use serde::{Deserialize, Serialize};

/// The fields that an answer repeats from its request.
#[derive(Deserialize, Serialize)]
struct Correlation {
    /// The id of the operation, which asks several peers.
    op: String,
    /// The id of the operation's request to this peer.
    branch: String,
    attempt: u32,
    peer: String,
    /// A fencing token, by which an answer to an earlier attempt is recognized.
    fence: u64,
}

#[derive(Deserialize)]
struct Ask {
    #[serde(flatten)]
    correlation: Correlation,
    site: String,
}

#[derive(Serialize)]
struct Answer {
    #[serde(flatten)]
    correlation: Correlation,
    approved: bool,
}

async fn inspect(ask: Ask) -> Result<Answer, !> {
    let approved = ask.site.starts_with("hall");
    println!("{} (Rust): {}, approved: {approved}", ask.correlation.peer, ask.site);
    Ok(Answer { correlation: ask.correlation, approved })
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_env_filter("warn").init();
    let peer = std::env::args().nth(1).ok_or("usage: plant-worker PEER")?;
    let settings = Settings {
        servers: vec![std::env::var("NATS_URL").map_err(|_| "set NATS_URL")?],
        inbox_prefix: Some(format!("_INBOX.{peer}")),
        ..Settings::default()
    };

    let worker = Worker {
        connection: Connection::open(&settings).await?,
        stream: "CREW".to_owned(),
        consumer: format!("worker-{peer}"),
        result_subject: format!("crew.{peer}.answer"),
    };
    // `run` returns only with an error.
    match worker.run(inspect).await? {}
}
