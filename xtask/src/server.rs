//! Servers of this machine, run by the programs in `xtask/services`.
//!
//! Invariant: a server ends with the process that started it, however that ends, because its program
//! watches its standard input; nothing is ever looked for by name or stopped by a stored process id.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::{root, state};

/// Open to every user, as PostgreSQL's needs it, and on a disk, as measuring needs it.
const PLACE: &str = "/var/tmp";
const PREFIX: &str = "countersign-";

/// A running server.
pub(crate) struct Server {
    name: &'static str,
    child: Child,
    folder: PathBuf,
    url: String,
}

impl Server {
    /// Starts `xtask/services/NAME.sh` on a folder of its own, with additional environment variables.
    pub(crate) fn spawn(
        name: &'static str,
        port: u16,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Result<Self> {
        let folder = Path::new(PLACE).join(format!("{PREFIX}{}-{name}", std::process::id()));
        remove_left_overs();
        let _ = std::fs::remove_dir_all(&folder); // of an earlier process with this number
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
        Ok(Self {
            name,
            child,
            folder,
            url: String::new(),
        })
    }

    /// Waits until it answers. The first start downloads it.
    pub(crate) fn wait(&mut self) -> Result<()> {
        let file = self.folder.join("url");
        let until = Instant::now() + Duration::from_secs(600);
        while !file.exists() {
            if !self.runs() || Instant::now() > until {
                let log = state(&format!("{}.log", self.name));
                bail!("{} does not answer; see {}", self.name, log.display());
            }
            pause();
        }
        let url = std::fs::read_to_string(&file).context("read where a server is")?;
        self.url = url.trim().to_owned();
        Ok(())
    }

    /// Where it answers.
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

/// The pause between two looks at a condition.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that waits for processes"
)]
pub(crate) fn pause() {
    std::thread::sleep(Duration::from_millis(100));
}

/// Removes the data of runs that were killed. What cannot be removed is another user's.
fn remove_left_overs() {
    for entry in std::fs::read_dir(PLACE).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let owner = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
        if owner.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists()) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_folders_of_ended_processes_are_left_over() {
        let folder = |pid: u32| Path::new(PLACE).join(format!("{PREFIX}{pid}-test"));
        let ended = {
            let mut child = Command::new("true").spawn().unwrap();
            child.wait().unwrap();
            folder(child.id())
        };
        let own = folder(std::process::id());
        let somebody_elses = Path::new(PLACE).join(format!("{PREFIX}of-{}", std::process::id()));
        let others = [own, somebody_elses];
        for folder in [&ended, &others[0], &others[1]] {
            std::fs::create_dir(folder).unwrap();
        }
        remove_left_overs();
        assert!(!ended.exists());
        for folder in others {
            std::fs::remove_dir(folder).unwrap();
        }
    }
}
