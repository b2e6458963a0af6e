//! Runs futures in an order that the seed determines.
//! Virtual time advances when no task is runnable. One seeded run is called a history.

use application_core::clock::{Clock, Timer};
use domain_core::instant::MonotonicInstant;
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// After this many turns without the clock advancing, a task is assumed to be spinning.
const MAX_POLLS_PER_INSTANT: u32 = 20_000;
/// The number of steps shown for a failed history.
const TRACE_LENGTH: usize = 120;

/// The virtual clock, timers, random numbers and trace of one history.
pub(crate) struct SimEnv(Mutex<State>);

struct State {
    /// In microseconds, like every time here.
    now: u64,
    random_state: u64,
    /// By due time, and a number that tells timers with the same due time apart.
    timers: BTreeMap<(u64, u64), Waker>,
    /// The indexes of the runnable tasks.
    ready: Vec<usize>,
    /// The last steps, if tracing is on.
    notes: Option<VecDeque<String>>,
    counts: BTreeMap<&'static str, u64>,
}

impl SimEnv {
    pub(crate) fn new(seed: u64, traced: bool) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            now: 0,
            random_state: seed,
            timers: BTreeMap::new(),
            ready: Vec::new(),
            notes: traced.then(VecDeque::new),
            counts: BTreeMap::new(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("one thread")
    }

    /// A pseudorandom number below `bound`, from SplitMix64.
    pub(crate) fn draw(&self, bound: u64) -> u64 {
        let mut state = self.state();
        state.random_state = state.random_state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = state.random_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)) % bound
    }

    /// Returns `true` with a probability of one in `one_in`.
    pub(crate) fn chance(&self, one_in: u64) -> bool {
        self.draw(one_in) == 0
    }

    /// Records a step, if tracing is on.
    pub(crate) fn note(&self, step: impl FnOnce() -> String) {
        let mut state = self.state();
        let now = state.now;
        if let Some(notes) = &mut state.notes {
            let step = step();
            notes.push_back(format!("{:>9.3} s  {step}", now as f64 / 1e6));
            if notes.len() > TRACE_LENGTH {
                notes.pop_front();
            }
        }
    }

    /// Counts an occurrence of a situation that the simulation is meant to cover.
    pub(crate) fn count(&self, what: &'static str) {
        *self.state().counts.entry(what).or_default() += 1;
    }

    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.state().counts.clone()
    }

    pub(crate) fn notes(&self) -> Vec<String> {
        self.state().notes.iter().flatten().cloned().collect()
    }

    pub(crate) fn micros(&self) -> u64 {
        self.state().now
    }

    /// Sleeps for a random time up to `at_most`.
    pub(crate) async fn random_delay(&self, at_most: Duration) {
        let micros = self.draw(at_most.as_micros() as u64 + 1);
        self.sleep(Duration::from_micros(micros)).await;
    }
}

impl Clock for SimEnv {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(Duration::from_micros(self.micros()))
    }
}

#[async_trait::async_trait]
impl Timer for SimEnv {
    async fn sleep(&self, duration: Duration) {
        // The first poll fixes the timer's key. The random state, advanced by one, makes it unique.
        let mut timer = None;
        std::future::poll_fn(|context| {
            let mut state = self.state();
            let due = (state.now + duration.as_micros() as u64, state.random_state);
            let key = *timer.get_or_insert_with(|| {
                state.random_state = state.random_state.wrapping_add(1);
                due
            });
            let (due_at, _) = key;
            if state.now >= due_at {
                return Poll::Ready(());
            }

            state.timers.insert(key, context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// A waker that marks its task as runnable.
struct Ready {
    env: Arc<SimEnv>,
    task: usize,
}

impl Wake for Ready {
    fn wake(self: Arc<Self>) {
        let mut state = self.env.state();
        if !state.ready.contains(&self.task) {
            state.ready.push(self.task);
        }
    }
}

/// All tasks of one history.
pub(crate) struct Executor {
    pub(crate) env: Arc<SimEnv>,
    /// A task's index is its id. Its entry is `None` once it has finished or was killed.
    tasks: Vec<Option<Task>>,
    polls_at_this_instant: u32,
}

impl Drop for Executor {
    /// Timers and the environment refer to each other, so break the cycle.
    fn drop(&mut self) {
        self.tasks.clear();
        let timers = std::mem::take(&mut self.env.state().timers);
        drop(timers);
    }
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    stopped_until: u64,
}

impl Executor {
    pub(crate) fn new(env: Arc<SimEnv>) -> Self {
        Self { env, tasks: Vec::new(), polls_at_this_instant: 0 }
    }

    pub(crate) fn spawn(&mut self, future: Pin<Box<dyn Future<Output = ()> + Send>>) -> usize {
        self.tasks.push(Some(Task { future, stopped_until: 0 }));
        let task = self.tasks.len() - 1;
        self.env.state().ready.push(task);
        task
    }

    /// Kills a task, as a crash does.
    pub(crate) fn kill(&mut self, task: usize) {
        self.tasks[task] = None;
    }

    /// Stops a task for a while, as SIGSTOP does.
    pub(crate) fn stop(&mut self, task: usize, time: Duration) {
        if let Some(task) = &mut self.tasks[task] {
            task.stopped_until = self.env.micros() + time.as_micros() as u64;
        }
    }

    pub(crate) fn lives(&self, task: usize) -> bool {
        self.tasks[task].is_some()
    }

    /// Polls a random runnable task and returns its index. Returns `None` if it advanced the clock
    /// instead, or chose a killed or stopped task. Fails on a deadlock or a spinning task.
    pub(crate) fn step(&mut self) -> Result<Option<usize>, String> {
        let ready = self.env.state().ready.len();
        if ready == 0 {
            self.polls_at_this_instant = 0;
            return if self.advance() {
                Ok(None)
            } else {
                Err("deadlock: no task is runnable and no timer is pending".to_owned())
            };
        }

        self.polls_at_this_instant += 1;
        if self.polls_at_this_instant > MAX_POLLS_PER_INSTANT {
            return Err("a task is spinning without advancing the clock".to_owned());
        }

        let chosen = self.env.draw(ready as u64) as usize;
        let number = self.env.state().ready.swap_remove(chosen);
        let waker = Waker::from(Arc::new(Ready { env: Arc::clone(&self.env), task: number }));
        let Some(task) = &mut self.tasks[number] else {
            return Ok(None);
        };

        let now = self.env.micros();
        if task.stopped_until > now {
            // Each task has its own key for the timer that resumes it.
            let key = (task.stopped_until, u64::MAX - number as u64);
            self.env.state().timers.insert(key, waker);
            return Ok(None);
        }

        if task.future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            self.tasks[number] = None;
        }
        Ok(Some(number))
    }

    /// Moves the clock to the next timer, and wakes its task. Returns `false` if there is no timer.
    fn advance(&self) -> bool {
        let first = self.env.state().timers.pop_first();
        let Some(((due, _), waker)) = first else {
            return false;
        };
        let mut state = self.env.state();
        state.now = state.now.max(due);
        drop(state);
        waker.wake();
        true
    }
}
