//! The flags of suggested commands.
//!
//! Invariant: a suggested command reaches the same outbox as the command that printed it. Without
//! its `--server`, it would use the database of whichever profile is in the working directory.

use std::fmt;
use std::sync::OnceLock;
use url::Url;

static SERVER_URL: OnceLock<String> = OnceLock::new();

/// Formats as ` --server URL` if this process was given that flag, and as nothing otherwise.
pub(crate) const SERVER: Flags = Flags("");
/// The required audit flags, followed by [`SERVER`].
pub(crate) const AUDIT_FLAGS: Flags = Flags("--reference INCIDENT --reason TEXT");

pub(crate) struct Flags(&'static str);

impl fmt::Display for Flags {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.0)?;
        let server = SERVER_URL.get();
        server.map_or(Ok(()), |url| write!(out, " --server {url}"))
    }
}

/// Repeats `server` in suggested commands, without any credentials, unless the environment supplies
/// it anyway.
pub(crate) fn remember_server(server: &str) {
    let inherited = std::env::var("COUNTERSIGN_SERVER").is_ok_and(|value| value == server);
    if !inherited && let Ok(url) = Url::parse(server) {
        let origin = url.origin().ascii_serialization();
        SERVER_URL.get_or_init(|| origin + url.path().trim_end_matches('/'));
    }
}
