//! Wraps a journal's real file with hooks, so that a test can record, block or fail its writes and
//! syncs.

use std::io;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use outbound_journal::{FileStorage, Journal, Limits, OpenError, Registry, Storage};

use crate::numbered;

type Write = dyn FnMut(&mut FileStorage, &[u8], u64) -> io::Result<usize> + Send;
type Sync = dyn FnMut(&mut FileStorage) -> io::Result<()> + Send;

/// How long a test waits for something that must happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Polls until the condition holds.
pub(crate) fn until(expected: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < TIMEOUT, "not in time: {expected}");
        thread::yield_now();
    }
}

/// One function for each method of [`Storage`]. By default, each passes the call on to the file.
pub(crate) struct Hooks {
    pub(crate) write: Box<Write>,
    pub(crate) sync_data: Box<Sync>,
    pub(crate) sync_all: Box<Sync>,
}

impl Default for Hooks {
    fn default() -> Hooks {
        Hooks {
            write: Box::new(|file, bytes, offset| file.write_at(bytes, offset)),
            sync_data: Box::new(|file| file.sync_data()),
            sync_all: Box::new(|file| file.sync_all()),
        }
    }
}

impl Hooks {
    /// Skips syncs, for tests with many records.
    pub(crate) fn unsynced() -> Hooks {
        Hooks { sync_data: Box::new(|_| Ok(())), ..Hooks::default() }
    }
}

pub(crate) struct Hooked {
    file: FileStorage,
    hooks: Hooks,
}

impl Hooked {
    pub(crate) fn new(file: FileStorage, hooks: Hooks) -> Hooked {
        Hooked { file, hooks }
    }
}

impl Storage for Hooked {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        (self.hooks.write)(&mut self.file, bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        (self.hooks.sync_data)(&mut self.file)
    }

    fn sync_all(&mut self) -> io::Result<()> {
        (self.hooks.sync_all)(&mut self.file)
    }
}

/// Opens a journal of the tests' `Numbered` events.
pub(crate) fn open(path: &Path, limits: Limits, hooks: Hooks) -> Result<Journal, OpenError> {
    Journal::open_with_storage(path, numbered::registry(), limits, |file| {
        Box::new(Hooked::new(file, hooks))
    })
}

/// Opens a journal with any registry, and the default limits.
pub(crate) fn open_with(
    path: &Path,
    registry: Arc<Registry>,
    hooks: Hooks,
) -> Result<Journal, OpenError> {
    Journal::open_with_storage(path, registry, Limits::default(), |file| {
        Box::new(Hooked::new(file, hooks))
    })
}

/// A journal whose writer blocks in every sync until the gate releases it.
pub(crate) fn gated(path: &Path, limits: Limits) -> (Gate, Journal) {
    let (gate, sync_data) = Gate::new();
    let hooks = Hooks { sync_data, ..Hooks::default() };
    (gate, open(path, limits, hooks).expect("it opens"))
}

/// Sizes of the writes seen, in order.
#[derive(Clone, Default)]
pub(crate) struct Writes(Arc<Mutex<Vec<usize>>>);

impl Writes {
    /// A write hook that records each write's size here.
    pub(crate) fn noted(&self) -> Box<Write> {
        let noted = self.clone();
        Box::new(move |file, bytes, offset| {
            noted.0.lock().expect("unpoisoned").push(bytes.len());
            file.write_at(bytes, offset)
        })
    }

    pub(crate) fn sizes(&self) -> Vec<usize> {
        self.0.lock().expect("unpoisoned").clone()
    }
}

/// Holds the writer inside a sync, so that a test can fill the queue behind it.
pub(crate) struct Gate {
    entered: Receiver<()>,
    go: Sender<io::Result<()>>,
}

impl Gate {
    /// The gate and the sync that stops at it. Once the gate is gone, syncs pass.
    pub(crate) fn new() -> (Gate, Box<Sync>) {
        let (enter, entered) = channel();
        let (go, proceed) = channel::<io::Result<()>>();
        let sync = move |file: &mut FileStorage| {
            if enter.send(()).is_err() {
                return file.sync_data();
            }
            match proceed.recv_timeout(TIMEOUT) {
                Ok(Ok(())) | Err(_) => file.sync_data(),
                Ok(Err(error)) => Err(error),
            }
        };
        (Gate { entered, go }, Box::new(sync))
    }

    /// Waits until the writer is blocked in a sync.
    pub(crate) fn await_sync(&self) {
        self.entered.recv_timeout(TIMEOUT).expect("a sync begins");
    }

    /// Lets the sync run.
    pub(crate) fn pass(&self) {
        self.go.send(Ok(())).expect("the writer is blocked at the gate");
    }

    /// Lets the sync fail.
    pub(crate) fn fail(&self, error: io::Error) {
        self.go.send(Err(error)).expect("the writer is blocked at the gate");
    }
}
