//! Runs futures in an order that the seed decides; time moves on when nobody can go on.

use application_core::clock::{Clock, Timer};
use domain_core::instant::MonotonicInstant;
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// Turns without a step of the clock after which somebody must be spinning.
const SPINNING: u32 = 20_000;
/// Steps that a failed history shows.
const SHOWN: usize = 120;

/// Clock, timer, chance and notebook of one history.
pub(crate) struct World(Mutex<State>);

struct State {
    now: u64,
    draws: u64,
    timers: BTreeMap<(u64, u64), Waker>,
    ready: Vec<usize>,
    /// The last steps, when the history is told.
    notes: Option<VecDeque<String>>,
    counts: BTreeMap<&'static str, u64>,
}

impl World {
    pub(crate) fn new(seed: u64, told: bool) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            now: 0,
            draws: seed,
            timers: BTreeMap::new(),
            ready: Vec::new(),
            notes: told.then(VecDeque::new),
            counts: BTreeMap::new(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("one thread")
    }

    /// A number below `bound`.
    pub(crate) fn draw(&self, bound: u64) -> u64 {
        let mut state = self.state();
        state.draws = state.draws.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = state.draws;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)) % bound
    }

    /// One time in so many.
    pub(crate) fn chance(&self, one_in: u64) -> bool {
        self.draw(one_in) == 0
    }

    /// Writes a step down, if anybody wants to read it.
    pub(crate) fn note(&self, step: impl FnOnce() -> String) {
        let mut state = self.state();
        let now = state.now;
        if let Some(notes) = &mut state.notes {
            let step = step();
            notes.push_back(format!("{:>9.3} s  {step}", now as f64 / 1e6));
            if notes.len() > SHOWN {
                notes.pop_front();
            }
        }
    }

    /// Counts something that a history is there to meet.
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

    /// Sleeps a part of this, drawn.
    pub(crate) async fn dawdle(&self, at_most: Duration) {
        let micros = self.draw(at_most.as_micros() as u64 + 1);
        self.sleep(Duration::from_micros(micros)).await;
    }
}

impl Clock for World {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(Duration::from_micros(self.micros()))
    }
}

#[async_trait::async_trait]
impl Timer for World {
    async fn sleep(&self, duration: Duration) {
        let mut timer = None;
        std::future::poll_fn(|context| {
            let mut state = self.state();
            let due = (state.now + duration.as_micros() as u64, state.draws);
            let key = *timer.get_or_insert_with(|| {
                state.draws = state.draws.wrapping_add(1);
                due
            });
            if state.now >= key.0 {
                return Poll::Ready(());
            }
            state.timers.insert(key, context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// Puts its task on the list of those that can go on.
struct Ready {
    world: Arc<World>,
    task: usize,
}

impl Wake for Ready {
    fn wake(self: Arc<Self>) {
        let mut state = self.world.state();
        if !state.ready.contains(&self.task) {
            state.ready.push(self.task);
        }
    }
}

/// All tasks of one history.
pub(crate) struct Executor {
    pub(crate) world: Arc<World>,
    tasks: Vec<Option<Task>>,
    idle_turns: u32,
}

impl Drop for Executor {
    /// Timers know the world, which knows its timers: somebody has to let go.
    fn drop(&mut self) {
        self.tasks.clear();
        let timers = std::mem::take(&mut self.world.state().timers);
        drop(timers);
    }
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    stopped_until: u64,
}

impl Executor {
    pub(crate) fn new(world: Arc<World>) -> Self {
        Self {
            world,
            tasks: Vec::new(),
            idle_turns: 0,
        }
    }

    pub(crate) fn spawn(&mut self, future: Pin<Box<dyn Future<Output = ()> + Send>>) -> usize {
        self.tasks.push(Some(Task {
            future,
            stopped_until: 0,
        }));
        let task = self.tasks.len() - 1;
        self.world.state().ready.push(task);
        task
    }

    /// Ends a task where it stands, as a crash does.
    pub(crate) fn kill(&mut self, task: usize) {
        self.tasks[task] = None;
    }

    /// Stops a task for a while, as SIGSTOP does.
    pub(crate) fn stop(&mut self, task: usize, time: Duration) {
        if let Some(task) = &mut self.tasks[task] {
            task.stopped_until = self.world.micros() + time.as_micros() as u64;
        }
    }

    pub(crate) fn lives(&self, task: usize) -> bool {
        self.tasks[task].is_some()
    }

    /// Lets one task go on; returns which, or that nobody ever will.
    pub(crate) fn step(&mut self) -> Result<Option<usize>, String> {
        let ready = self.world.state().ready.len();
        if ready == 0 {
            self.idle_turns = 0;
            return match self.advance() {
                true => Ok(None),
                false => Err("everybody waits for something that never comes".to_owned()),
            };
        }
        self.idle_turns += 1;
        if self.idle_turns > SPINNING {
            return Err("somebody spins: the clock stands still".to_owned());
        }
        let chosen = self.world.draw(ready as u64) as usize;
        let number = self.world.state().ready.swap_remove(chosen);
        let waker = Waker::from(Arc::new(Ready {
            world: Arc::clone(&self.world),
            task: number,
        }));
        let Some(task) = &mut self.tasks[number] else {
            return Ok(None);
        };
        let now = self.world.micros();
        if task.stopped_until > now {
            let key = (task.stopped_until, u64::MAX - number as u64);
            self.world.state().timers.insert(key, waker);
            return Ok(None);
        }
        if task
            .future
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_ready()
        {
            self.tasks[number] = None;
        }
        Ok(Some(number))
    }

    /// Moves the clock to the next timer.
    fn advance(&self) -> bool {
        let first = self.world.state().timers.pop_first();
        let Some(((due, _), waker)) = first else {
            return false;
        };
        let mut state = self.world.state();
        state.now = state.now.max(due);
        drop(state);
        waker.wake();
        true
    }
}
