//! A print service with one session per job.
//!
//! `add_page` only writes to the database, so it commits together with its outcome. `print` writes
//! a file, which a rollback cannot undo, so a reconciliation hook looks for that file after a
//! crash.

use countersign_sessions::{Actor, Command, Effect, Error, Failure, Transaction};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::Path;

/// The service's own table.
pub const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS page (
    job text, number integer, author text NOT NULL, content text NOT NULL, PRIMARY KEY (job, number))";

#[derive(Deserialize)]
struct AddPage {
    text: String,
}

/// The session's state, which `view.read` returns.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Job {
    pages: i32,
    copies: i32,
}

/// The printer. Each printed copy is a file in `tray`.
pub fn printer(tray: &Path) -> Actor {
    let print_tray = tray.to_owned();
    let reconcile_tray = tray.to_owned();
    Actor::new("printer", "https://example.org/printing", "1")
        .handle("add_page", add_page)
        .handle_external("print", async move |tx, command| print(tx, command, &print_tray).await)
        .check_effect("print", async move |_, command| find_copy(command, &reconcile_tray).await)
}

async fn add_page(tx: &mut Transaction, command: Command<AddPage>) -> Result<Value, Error> {
    let mut job: Job = command.state()?;
    job.pages += 1;
    sqlx::query("INSERT INTO page VALUES ($1, $2, $3, $4)")
        .bind(command.session_id())
        .bind(job.pages)
        .bind(command.principal().name.as_str())
        .bind(&command.input.text)
        .execute(&mut **tx)
        .await?;

    command.emit("job.changed", &job)?;
    command.set_state(&job)?;
    Ok(json!({ "page": job.pages }))
}

async fn print(tx: &mut Transaction, command: Command<Value>, tray: &Path) -> Result<Value, Error> {
    let pages: Vec<String> =
        sqlx::query_scalar("SELECT content FROM page WHERE job = $1 ORDER BY number")
            .bind(command.session_id())
            .fetch_all(&mut **tx)
            .await?;
    if pages.is_empty() {
        return Err(Failure::new("no_pages", "the job has no pages; send add_page first").into());
    }

    // The rename is atomic, so a file under the final name is a complete copy.
    let copy = tray.join(file_name(&command));
    let partial = copy.with_extension("partial");
    tokio::fs::write(&partial, pages.join("\n")).await?;
    tokio::fs::rename(partial, copy).await?;
    record_copy(&command)
}

async fn find_copy(command: Command<Value>, tray: &Path) -> Result<Effect, Error> {
    Ok(if tokio::fs::try_exists(tray.join(file_name(&command))).await? {
        Effect::Completed(record_copy(&command)?)
    } else {
        Effect::None
    })
}

fn record_copy(command: &Command<Value>) -> Result<Value, Error> {
    let mut job: Job = command.state()?;
    job.copies += 1;
    command.emit("job.changed", &job)?;
    command.set_state(&job)?;
    Ok(json!({ "file": file_name(command) }))
}

/// Command ids are unique and contain no slashes.
fn file_name(command: &Command<Value>) -> String {
    format!("copy-{}.txt", command.id())
}
