//! Virtual time and a seeded, single-threaded scheduler for the NATS simulation.

use application_core::clock::{Clock, Timer};
use domain_core::instant::MonotonicInstant;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// The Unix time at which every run starts. It is arbitrary.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
/// After this many polls without the clock advancing, a task is assumed to be spinning.
const MAX_POLLS_PER_INSTANT: u32 = 100_000;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panicked")
}

/// The clock, the timers and the random numbers of one run.
#[derive(Default)]
pub(crate) struct Time {
    elapsed_ms: AtomicU64,
    random: AtomicU64,
    timers: Mutex<BTreeMap<u64, Vec<Waker>>>,
}

impl Time {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: seed.into(), ..Self::default() }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        EPOCH_MS + self.elapsed_ms.load(Relaxed)
    }

    /// A number below `limit`, from SplitMix64.
    pub(crate) fn below(&self, limit: u64) -> u64 {
        let mut bits = self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % limit
    }

    pub(crate) fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(crate) async fn pass(&self, ms: u64) {
        let (until, mut registered) = (self.now_ms() + ms, false);
        std::future::poll_fn(|context| {
            if self.now_ms() >= until {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut registered, true) {
                lock(&self.timers).entry(until).or_default().push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}

impl Clock for Time {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(Duration::from_millis(self.elapsed_ms.load(Relaxed)))
    }
}

#[async_trait::async_trait]
impl Timer for Time {
    async fn sleep(&self, duration: Duration) {
        self.pass(duration.as_millis() as u64).await;
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct Task {
    process: usize,
    woken: Arc<Woken>,
    future: LocalBoxFuture<'static, ()>,
}

/// Runs the tasks of several processes in a random order. Time moves only when none can run.
pub(crate) struct Scheduler {
    time: Arc<Time>,
    tasks: Vec<Task>,
    frozen_until: BTreeMap<usize, u64>,
}

impl Scheduler {
    /// The process of the test itself, which is never killed.
    pub(crate) const OUTSIDE: usize = usize::MAX;

    pub(crate) fn new(time: Arc<Time>) -> Self {
        Self { time, tasks: Vec::new(), frozen_until: BTreeMap::new() }
    }

    pub(crate) fn spawn(&mut self, process: usize, future: impl Future<Output = ()> + 'static) {
        self.tasks.push(Task {
            process,
            woken: Arc::new(Woken(true.into())),
            future: future.boxed_local(),
        });
    }

    /// Like SIGKILL: the tasks end wherever they are.
    pub(crate) fn kill(&mut self, process: usize) {
        self.tasks.retain(|task| task.process != process);
        self.frozen_until.remove(&process);
    }

    /// Like SIGSTOP, with SIGCONT after `ms`.
    pub(crate) fn freeze(&mut self, process: usize, ms: u64) {
        let until = self.time.now_ms() + ms;
        self.frozen_until.insert(process, until);
        // An empty timer makes the clock stop at the moment when the process resumes.
        lock(&self.time.timers).entry(until).or_default();
    }

    /// Runs all tasks until `future` has finished.
    pub(crate) fn block_on<T: 'static>(&mut self, future: impl Future<Output = T> + 'static) -> T {
        let output = Rc::new(RefCell::new(None));
        let slot = output.clone();
        self.spawn(Self::OUTSIDE, future.map(move |value| *slot.borrow_mut() = Some(value)));

        let (started, mut steps_without_time) = (self.time.now_ms(), 0);
        loop {
            if let Some(value) = output.take() {
                return value;
            }

            let now = self.time.now_ms();
            assert!(now - started < HOUR_MS, "no progress for an hour of simulated time");
            let is_runnable = |task: &Task| {
                task.woken.0.load(Relaxed)
                    && self.frozen_until.get(&task.process).is_none_or(|until| *until <= now)
            };

            let ready: Vec<_> =
                (0..self.tasks.len()).filter(|index| is_runnable(&self.tasks[*index])).collect();
            if ready.is_empty() {
                let (time, wakers) = lock(&self.time.timers).pop_first().expect("no deadlock");
                self.time.elapsed_ms.store(time - EPOCH_MS, Relaxed);
                wakers.into_iter().for_each(Waker::wake);
                steps_without_time = 0;
                continue;
            }

            steps_without_time += 1;
            assert!(steps_without_time < MAX_POLLS_PER_INSTANT, "a task spins");
            let index = ready[self.time.below(ready.len() as u64) as usize];
            let task = &mut self.tasks[index];
            task.woken.0.store(false, Relaxed);

            let waker = Waker::from(task.woken.clone());
            if task.future.poll_unpin(&mut Context::from_waker(&waker)).is_ready() {
                drop(self.tasks.swap_remove(index));
            }
        }
    }
}
