//! `countersign describe`: the health of this machine's `serve` processes.

use crate::{Exit, print_line, print_stderr};
use application_core::Cause;
use domain_core::severity::code;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Prints the *descriptor* of the process behind each socket: its JSON report on its own state.
/// `fetch` returns `None` for a stale socket.
///
/// # Errors
/// A descriptor is not JSON, or the output cannot be written.
pub async fn describe<B: AsRef<[u8]>>(
    profile: &Path,
    sockets: &[PathBuf],
    fetch: impl AsyncFn(&Path) -> Result<Option<B>, Cause>,
    json: bool,
) -> anyhow::Result<Exit> {
    let mut running = false;
    let mut ready = true;
    for socket in sockets {
        match fetch(socket).await {
            Ok(None) => continue,
            Ok(Some(body)) => {
                let descriptor: Value = serde_json::from_slice(body.as_ref())?;
                ready &= descriptor["ready"] == true && is_reconciled(&descriptor);
                if json { print_line(&descriptor)? } else { print_line(render(&descriptor))? }
            }
            // One hung process must not hide the others.
            Err(error) => {
                print_stderr(format_args!(
                    "the process on socket {} is not responding: {error}; check its log",
                    socket.display()
                ));
                ready = false;
            }
        }
        running = true;
    }

    if !running {
        print_stderr(format_args!(
            "no process serves {} on this machine; start one with `countersign serve`",
            profile.display()
        ));
        return Ok(Exit::NotRunning);
    }
    Ok(if ready { Exit::Done } else { Exit::NotReady })
}

/// Whether *reconciliation*, which compares the outbox with topics and inboxes, reports no problem.
/// Such a problem fails this command but not readiness, as a restart would not fix it.
fn is_reconciled(descriptor: &Value) -> bool {
    let mut reasons = descriptor["reasons"].as_array().into_iter().flatten();
    !reasons.any(|reason| {
        matches!(
            text_or_unknown(&reason["code"]),
            code::EVENTS_MISSING | code::UNEXPLAINED_RECORDS | code::RECONCILIATION_STALLED
        )
    })
}

/// Formats a descriptor as text. It tolerates missing fields, because the process may run another
/// version.
fn render(descriptor: &Value) -> String {
    let field = |name: &str| text_or_unknown(&descriptor[name]);
    let list = |name: &str| descriptor[name].as_array().into_iter().flatten();
    let map = |name: &str| descriptor[name].as_object().into_iter().flatten();

    let mut lines = vec![
        format!(
            "{}  {}  countersign {}  {}",
            field("runtimeState"),
            field("worker"),
            field("version"),
            field("profile")
        ),
        format!(
            "partitions assigned to this process (none while paused): {}, events delivered since start: {}, failed events: {}",
            list("lanes").count(),
            descriptor["recorded"],
            descriptor["inTrouble"]
        ),
    ];

    // `roles` maps each part of the process to whether it is ready.
    let not_ready: Vec<_> =
        map("roles").filter(|(_, ready)| **ready == false).map(|(role, _)| role.as_str()).collect();
    if !not_ready.is_empty() {
        lines.push(format!("not ready: {}", not_ready.join(", ")));
    }

    // `reasons` lists the process's current problems.
    lines.extend(list("reasons").map(|reason| {
        format!(
            "! {} for {} s: {}: {}",
            text_or_unknown(&reason["code"]),
            reason["seconds"],
            text_or_unknown(&reason["about"]),
            text_or_unknown(&reason["text"])
        )
    }));

    for (key, label) in [
        ("metadata", "metadata from the broker"),
        ("acknowledgement", "acknowledgement"),
        ("connectorProgress", "progress of the connector"),
    ] {
        let seconds = descriptor["secondsSinceSuccess"][key].as_u64();
        lines.extend(seconds.map(|seconds| format!("last {label}: {seconds} s ago")));
    }

    lines.extend(map("unverifiedTopicSettings").map(|(topic, settings)| {
        format!("topic {topic}: settings declared in the profile but not verified: {settings}")
    }));
    lines.extend(map("clientCertificates").map(|(key, validity)| {
        format!(
            "{key}: the client certificate expires at {}",
            text_or_unknown(&validity["expiresAt"])
        )
    }));

    if descriptor["operatorEndpoint"] == false {
        lines.push("operator API: not served by this process".to_owned());
    }

    // `tupleId` identifies the combination of features that the profile selects. A *stamped* build
    // is a release that carries the commit for which its tests passed.
    lines.push(format!("capabilities: {}", field("tupleId")));
    lines.push(match descriptor["stampedCommit"].as_str() {
        Some(commit) => format!("build: stamped release of commit {commit}"),
        None => "build: not stamped".to_owned(),
    });
    lines.join("\n  ")
}

fn text_or_unknown(value: &Value) -> &str {
    value.as_str().unwrap_or("?")
}
