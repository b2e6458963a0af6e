//! A client that submits commands and follows a session over HTTP.
//!
//! ```no_run
//! # use countersign_sessions::client::{Client, ClientError, Cursor, Profile, Update};
//! # fn load_cursor() -> Option<Cursor> { None }
//! # fn apply_and_save(_: &Update) {}
//! # async fn run(source: &str, token: String) -> Result<(), ClientError> {
//! let client = Client::new("https://print.example.org", source, move || token.clone())?;
//! let printer = Profile::new("printer", "https://example.org/printing", "1").update("job.changed");
//! let mut session = client.session("job-1", printer);
//! session.submit("018f3b1c", "add_page", serde_json::json!({ "text": "Hello" })).await?;
//!
//! let mut cursor = load_cursor().unwrap_or_else(|| session.start());
//! loop {
//!     let update = session.next(&cursor).await?;
//!     apply_and_save(&update); // Saves `update.cursor` and the application's state in one transaction.
//!     cursor = update.cursor;
//! }
//! # }
//! ```
//!
//! Every call retries for as long as the host is unavailable. Dropping a call is safe, so put a
//! timeout around it if you need one.

mod cursor;
mod error;
mod message;
mod session;
mod transport;

pub use cursor::{Cursor, Profile, Update, Verdict, View};
pub use error::{ClientError, Violation};
pub use message::{Change, HostError, Outcome, Receipt, Status};
pub use session::Session;
pub use transport::Client;
