//! Prints a job with the session client, and kills the print service on the way.
//! Run it with `cargo xtask demo sessions`.
//!
//! A session is one print job's durable sequence of commands, and of the updates that they cause.
//! A cursor marks the last update that the client has applied.
//!
//! Its argument is the service's executable, which inherits `DATABASE_URL`.

use countersign_sessions::client::{Change, Client, Cursor, Profile, Session, Status};
use countersign_sessions::{Error, PATH};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::time::timeout;

const TOKEN: &str = "demo";
const SAVED: &str = "job.json";

/// The client's state. It is one file, so the job and the cursor change together.
#[derive(Serialize, Deserialize)]
struct Saved {
    job: Value,
    cursor: Cursor,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let (host, source, address) = start_host("127.0.0.1:0")?;
    let client = Client::new(&format!("http://{address}"), &source, || TOKEN.to_owned())?;
    let printer =
        Profile::new("printer", "https://example.org/printing", "1").update("job.changed");
    let mut session = client.session("job-1", printer);
    save(&Saved { job: json!({}), cursor: session.start() })?;

    println!("== Add a page");
    let page = json!({ "text": "Hello" });
    session.submit("page-1", "add_page", page.clone()).await?;
    follow(&mut session, "page-1").await?;

    println!("== Kill the service, and submit a command while it is down");
    drop(host);
    let mut submitter = session.clone();
    let mut print = std::pin::pin!(submitter.submit("print-1", "print", json!({})));
    assert!(timeout(Duration::from_secs(1), &mut print).await.is_err());
    println!("no answer after 1 s; the client keeps retrying");

    println!("== Restart the service. The client continues from its saved cursor");
    let _host = start_host(&address)?;
    print.await?;
    let job = follow(&mut session, "print-1").await?;

    println!("== Submit the first command again");
    let receipt = session.submit("page-1", "add_page", page).await?;
    println!("{receipt:?}; the job is {job}");
    assert!(receipt.is_duplicate && job == json!({ "pages": 1, "copies": 1 }));

    Ok(())
}

/// Applies the updates after the saved cursor until a command has completed. Returns the job.
async fn follow(session: &mut Session, command: &str) -> Result<Value, Error> {
    let mut saved: Saved = serde_json::from_slice(&std::fs::read(SAVED)?)?;
    loop {
        let update = session.next(&saved.cursor).await?;
        print!("update {} of {}: ", update.cursor.sequence(), update.command_id);
        match &update.change {
            Change::Accepted { name, .. } => println!("{name} accepted"),
            Change::Application { name, data, .. } => {
                println!("{name} {data}");
                saved.job = data.clone();
            }
            Change::Outcome(outcome) if outcome.status == Status::Completed => {
                println!("completed {}", outcome.output)
            }
            other => return Err(format!("unexpected update: {other:?}").into()),
        }

        saved.cursor = update.cursor;
        save(&saved)?;
        if update.command_id == command && matches!(update.change, Change::Outcome(_)) {
            return Ok(saved.job);
        }
    }
}

/// Replaces the file atomically.
fn save(saved: &Saved) -> Result<(), Error> {
    std::fs::write("job.partial", serde_json::to_vec(saved)?)?;
    Ok(std::fs::rename("job.partial", SAVED)?)
}

/// The service's process. Dropping it sends SIGKILL.
struct Host(Child);

impl Drop for Host {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Returns the process, its source (the URI that identifies the service) and its address.
fn start_host(address: &str) -> Result<(Host, String, String), Error> {
    let mut service = Command::new(std::env::args().nth(1).ok_or("usage: print-client SERVICE")?);
    service.envs([("PRINTING_TOKEN", TOKEN), ("PRINTING_ADDRESS", address)]);
    let mut host = Host(service.stdout(Stdio::piped()).spawn()?);
    let mut line = String::new();
    BufReader::new(host.0.stdout.as_mut().ok_or("no output")?).read_line(&mut line)?;
    let started = line.trim_end().trim_end_matches(PATH).split_once(" is listening on http://");
    let (source, address) = started.ok_or("the service did not start")?;
    Ok((host, source.to_owned(), address.to_owned()))
}
