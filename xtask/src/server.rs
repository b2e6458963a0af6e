//! Servers of this machine, run by the programs in `xtask/services`.
//!
//! Invariant: a server exits with the process that started it, even after a kill, because its
//! script watches its standard input. No process is found by name or stopped by a stored id.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::{root, state};

/// Accessible to every user, for PostgreSQL, and on a real disk, for benchmarks.
const DATA_ROOT: &str = "/var/tmp";
const PREFIX: &str = "countersign-";

/// A running server.
pub(crate) struct Server {
    name: &'static str,
    child: Child,
    folder: PathBuf,
    url: String,
}

impl Server {
    /// Starts `xtask/services/NAME.sh` on a folder of its own, with additional environment
    /// variables.
    pub(crate) fn spawn(
        name: &'static str,
        port: u16,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Result<Self> {
        let folder = Path::new(DATA_ROOT).join(format!("{PREFIX}{}-{name}", std::process::id()));
        remove_stale_folders();
        let _ = std::fs::remove_dir_all(&folder); // left by an earlier process with this id
        std::fs::create_dir(&folder).with_context(|| format!("create {}", folder.display()))?;
        std::fs::create_dir_all(state("")).context("create target/services")?;

        let log = File::create(state(&format!("{name}.log"))).context("create a log")?;
        let child = Command::new(root().join(format!("xtask/services/{name}.sh")))
            .arg(&folder)
            .arg(port.to_string())
            .args(arguments)
            .envs(variables.iter().copied())
            .stdin(Stdio::piped())
            .stdout(log.try_clone().context("share a log")?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {name}"))?;
        Ok(Self { name, child, folder, url: String::new() })
    }

    /// Waits until it answers. The first start downloads it.
    pub(crate) fn wait(&mut self) -> Result<()> {
        // The script writes its address to this file once the server answers.
        let file = self.folder.join("url");
        let deadline = Instant::now() + Duration::from_secs(600);
        while !file.exists() {
            if !self.runs() || Instant::now() > deadline {
                let log = state(&format!("{}.log", self.name));
                bail!("{} does not answer; see {}", self.name, log.display());
            }
            pause();
        }

        let url = std::fs::read_to_string(&file).context("read the server's address")?;
        self.url = url.trim().to_owned();
        Ok(())
    }

    /// The server's address.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Its process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether it still runs.
    pub(crate) fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let ended = self.child.wait();
        if let Err(error) = ended.and_then(|_| std::fs::remove_dir_all(&self.folder)) {
            eprintln!("{} was not cleaned up: {error}", self.name);
        }
    }
}

/// The pause between two polls.
#[expect(clippy::disallowed_methods, reason = "the one place that waits for processes")]
pub(crate) fn pause() {
    std::thread::sleep(Duration::from_millis(100));
}

/// Removes the data of killed runs.
/// Errors are ignored, because a folder may belong to another user.
fn remove_stale_folders() {
    for entry in std::fs::read_dir(DATA_ROOT).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let owner =
            name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
        if owner.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists()) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_folders_of_exited_processes() {
        let folder = |pid: u32| Path::new(DATA_ROOT).join(format!("{PREFIX}{pid}-test"));
        let ended = {
            let mut child = Command::new("true").spawn().unwrap();
            child.wait().unwrap();
            folder(child.id())
        };

        let own = folder(std::process::id());
        let unrelated = Path::new(DATA_ROOT).join(format!("{PREFIX}of-{}", std::process::id()));
        let others = [own, unrelated];
        for folder in [&ended, &others[0], &others[1]] {
            std::fs::create_dir(folder).unwrap();
        }

        remove_stale_folders();
        assert!(!ended.exists());
        for folder in others {
            std::fs::remove_dir(folder).unwrap();
        }
    }
}
