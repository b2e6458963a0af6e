//! Servers that the test processes of one run share.
//!
//! The first test that needs a fixture starts it. Its servers read their standard input from a FIFO
//! that `xtask/services/keep.sh` holds open, and stop when that closes.
//!
//! Invariant: the servers run while a [`Shared`] exists.
//! They stop once unused for a while, or when the run ends.

use crate::server::{script, signal};
use crate::wait::until;
use std::fs::{self, File};
use std::os::unix::process::{CommandExt as _, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// One user's hold on a shared fixture.
pub struct Shared {
    folder: PathBuf,
    /// Under a shared lock, which tells the keeper that the fixture is in use.
    _users: File,
}

impl Shared {
    /// Joins the run's fixture of this name.
    /// If it is not running, `start` fills a new folder and starts its servers.
    pub fn open(name: &str, start: impl FnOnce(&Self)) -> Self {
        // A run is identified by a process id. nextest starts one process for each test.
        let run = match std::env::var_os("NEXTEST") {
            Some(_) => parent_id(),
            None => std::process::id(),
        };

        // PostgreSQL runs as another user, who must be able to reach its folder. xtask removes
        // these by process id.
        let home = PathBuf::from(format!("/var/tmp/countersign-{run}-shared"));

        // This file has the path of the fixture's folder. Its lock prevents two starts at once.
        let current = home.join(name);
        let _starting = crate::lock(&current);
        if let Some(running) = Self::join(fs::read_to_string(&current).unwrap().into())
            && running.folder.join("ready").exists()
        {
            return running;
        }

        let folder = home.join(crate::unique_name(name));
        fs::create_dir(&folder).unwrap();
        File::create(folder.join("users")).unwrap();
        let this = Self::join(folder).unwrap();
        let fifo = Command::new("mkfifo").arg(this.path("lifeline")).status();
        assert!(fifo.unwrap().success());

        // The keeper holds the FIFO `lifeline` open. `ready` is written last, so that the next test
        // repeats a start that has failed.
        let mut keeper = script("keep");
        keeper.arg(&this.folder).arg(run.to_string());
        detach(keeper.stdin(Stdio::null()), &this.path("keeper.log"));
        start(&this);
        this.write("ready", "");
        fs::write(current, this.folder.as_os_str().as_encoded_bytes()).unwrap();
        this
    }

    /// Registers as a user of the fixture in `folder`, or returns `None` if there is none.
    fn join(folder: PathBuf) -> Option<Self> {
        let users = File::open(folder.join("users")).ok()?;
        users.lock_shared().unwrap();
        Some(Self { folder, _users: users })
    }

    /// A path in the fixture's folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Stores a value for the fixture's other users.
    pub fn write(&self, name: &str, value: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        crate::replace_file(path, value);
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// The fixture's `N` ports, reserved on the first call.
    pub fn ports<const N: usize>(&self) -> [u16; N] {
        if !self.path("ports").exists() {
            self.write("ports", &crate::ports::reserve_shared::<N>()[0].to_string());
        }
        let first: u16 = self.read("ports").parse().unwrap();
        std::array::from_fn(|index| first + u16::try_from(index).unwrap())
    }

    /// Runs `xtask/services/PROGRAM.sh` in the subfolder `server`, and returns before it answers.
    pub fn spawn(&self, server: &str, program: &str, port: u16, arguments: &[&str]) {
        let folder = self.path(server);
        fs::create_dir_all(&folder).unwrap();
        let _ = fs::remove_file(folder.join("url"));
        let mut command = script(program);
        command.arg(&folder).arg(port.to_string()).args(arguments);
        command.stdin(File::open(self.path("lifeline")).unwrap());
        let pid = detach(&mut command, &folder.join("log"));
        self.write(&format!("{server}.pid"), &pid.to_string());
    }

    /// Waits until a server answers, and returns its address.
    pub fn url(&self, server: &str) -> String {
        let folder = self.path(server);
        until(&format!("{server} answers"), || {
            let log = || fs::read_to_string(folder.join("log")).unwrap();
            assert!(self.pid(server).is_some(), "{server} exited:\n{}", log());
            Some(fs::read_to_string(folder.join("url")).ok()?.trim().into())
        })
    }

    /// A server's process id, unless it has exited.
    pub fn pid(&self, server: &str) -> Option<u32> {
        let pid = fs::read_to_string(self.path(&format!("{server}.pid"))).ok()?;
        let pid = pid.parse().unwrap();
        (crate::server::state(pid)? != 'Z').then_some(pid)
    }

    /// Sends SIGKILL to a server and waits for its exit. Its data stays.
    pub fn kill(&self, server: &str) {
        signal(self.pid(server).unwrap(), "-KILL");
        until("the server exits", || self.pid(server).is_none().then_some(()));
        fs::remove_file(self.path(&format!("{server}.pid"))).unwrap();
    }
}

/// Starts a process outside the test's process group, so that it survives the test and a timeout of
/// the test.
fn detach(command: &mut Command, log: &Path) -> u32 {
    let log = File::options().create(true).append(true).open(log).unwrap();
    command.stdout(log.try_clone().unwrap()).stderr(log);
    let mut child = command.process_group(0).spawn().unwrap();
    let pid = child.id();
    std::thread::spawn(move || child.wait());
    pid
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_user_joins_and_a_failed_start_is_repeated() {
        let failed = std::panic::catch_unwind(|| Shared::open("twice", |_| panic!("no server")));
        assert!(failed.is_err());
        let first = Shared::open("twice", |shared| shared.write("value", "first"));
        let second = Shared::open("twice", |_| panic!("started again"));
        assert_eq!(second.read("value"), "first");
        assert_eq!(second.ports::<2>(), first.ports::<2>());
    }
}
