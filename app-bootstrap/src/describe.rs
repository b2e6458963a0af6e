//! `countersign describe`: how the processes of this machine stand.

use crate::cli::{complain, say};
use crate::config::Profile;
use crate::descriptor::as_text;
use crate::exit::Exit;
use anyhow::Context as _;
use inbound_operator_http::{fetch, sockets};
use serde_json::Value;
use std::io::{self, Write as _};
use std::process::ExitCode;

/// The codes as `--help` tells them.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  every process is ready
  7  one is not: it starts, or something stands still
  8  no process serves the profile on this machine";

/// Asks every process of this machine that serves the profile.
pub(crate) async fn describe(profile: &Profile, json: bool) -> anyhow::Result<ExitCode> {
    let folder = &profile.runtime_directory;
    let sockets =
        sockets(folder).with_context(|| format!("{} cannot be read", folder.display()))?;
    let (mut asked, mut ready) = (0, true);
    for socket in sockets {
        let answer = match fetch(&socket, "/descriptor").await {
            // Whoever had this socket was killed.
            Ok(None) => continue,
            Ok(Some(answer)) => answer,
            // One that hangs keeps nobody from seeing the others.
            Err(error) => {
                complain(format_args!(
                    "{} does not answer: {error}",
                    socket.display()
                ));
                (asked, ready) = (asked + 1, false);
                continue;
            }
        };
        asked += 1;
        let described: Value = serde_json::from_slice(answer.body())?;
        ready &= described["ready"] == true;
        if json {
            say(&described)?;
        } else {
            write!(io::stdout(), "{}", as_text(&described))?;
        }
    }
    if asked == 0 {
        let file = profile.file.display();
        complain(format_args!("no process serves {file} on this machine"));
        return Ok(Exit::Nobody.into());
    }
    Ok(if ready { Exit::Done } else { Exit::NotReady }.into())
}
