//! Jobs are work that a real node does on separate threads, such as checkpoints, copies and truncations of
//! the log. A simulated world has only one thread, so each job runs as a coroutine with its own stack. A job
//! yields the thread at each call of [`yield_now`], and when it needs a lock that another job holds.
//! Simulated time then advances, and all nodes continue to run.
//!
//! A task that is not a job cannot be suspended. When such a task needs a lock that a job holds, it runs that
//! job until the lock is free. The task's node is blocked meanwhile, and [`super::World::note_blocked`] is
//! called.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::ptr::NonNull;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use super::world;

/// How long a job sleeps before it checks again whether a lock is free or an awaited event has happened.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// How many rounds a waiting task lets jobs run before it reports a deadlock.
const TRIES_MAX: u32 = 10_000_000;

type Suspender = Yielder<(), Duration>;

/// A job that has been started.
struct Job {
    /// `None` while the job runs, and after it has ended.
    coroutine: RefCell<Option<Coroutine<(), Duration, ()>>>,
    /// The node that the job belongs to.
    node: Option<usize>,
}

thread_local! {
    /// Suspends the coroutine that is running; `None` while a task runs that is not a job.
    static SUSPENDER: Cell<Option<NonNull<Suspender>>> = const { Cell::new(None) };
    static JOBS: RefCell<Vec<Weak<Job>>> = const { RefCell::new(Vec::new()) };
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

/// Restores the caller's value of [`SUSPENDER`] when it is dropped.
struct RestoreSuspender(Option<NonNull<Suspender>>);

impl Drop for RestoreSuspender {
    fn drop(&mut self) {
        SUSPENDER.set(self.0);
    }
}

impl Job {
    fn start(work: impl FnOnce() + 'static) -> Rc<Self> {
        let stack = STACKS.with_borrow_mut(Vec::pop).unwrap_or_default();
        let body = move |suspender: &Suspender, ()| {
            SUSPENDER.set(Some(NonNull::from(suspender)));
            work();
        };
        let coroutine = RefCell::new(Some(Coroutine::with_stack(stack, body)));
        let job = Rc::new(Self { coroutine, node: world().and_then(|world| world.running_node()) });
        JOBS.with_borrow_mut(|jobs| {
            jobs.retain(|job| job.strong_count() > 0);
            jobs.push(Rc::downgrade(&job));
        });
        job
    }

    /// Runs the job until it gives the thread back. Returns how long the job wants to sleep; `None` when it
    /// has ended.
    fn resume(&self) -> Option<Duration> {
        let mut coroutine = self.coroutine.borrow_mut().take()?;
        let caller = RestoreSuspender(SUSPENDER.take());
        // A panic inside the job propagates from here.
        let result = coroutine.resume(());
        drop(caller);
        match result {
            CoroutineResult::Yield(rest) => {
                *self.coroutine.borrow_mut() = Some(coroutine);
                Some(rest)
            }
            CoroutineResult::Return(()) => {
                STACKS.with_borrow_mut(|stacks| stacks.push(coroutine.into_stack()));
                None
            }
        }
    }
}

/// Runs `work` as a job of the running node, while everything else goes on.
pub async fn run<T: 'static>(work: impl FnOnce() -> T + 'static) -> T {
    let result = Rc::new(RefCell::new(None));
    let place = result.clone();
    let job = Job::start(move || *place.borrow_mut() = Some(work()));
    while let Some(rest) = job.resume() {
        match world() {
            Some(world) if !rest.is_zero() => world.sleep(rest).await,
            _ => yield_once().await,
        }
    }
    result.take().expect("a job that has ended has a result")
}

/// Runs all closures in `all` as concurrent jobs. The calling job waits until all of them have finished.
///
/// # Panics
/// When the caller is not a job.
#[expect(unsafe_code, reason = "a coroutine cannot borrow, and these stand for scoped threads")]
pub fn run_scoped<'scope>(all: impl IntoIterator<Item = Box<dyn FnOnce() + 'scope>>) {
    let world = world().filter(|_| is_job()).expect("only a job can wait");
    let start = |work: Box<dyn FnOnce() + 'scope>| {
        // SAFETY: only `jobs` keeps a job alive. It is dropped before this function returns or unwinds, and
        // dropping a coroutine unwinds its stack. So nothing is used after the scope has ended.
        let work = unsafe { std::mem::transmute::<Box<dyn FnOnce() + 'scope>, Box<dyn FnOnce()>>(work) };
        (Job::start(work), 0)
    };
    let mut jobs = Vec::from_iter(all.into_iter().map(start));
    loop {
        let now_us = world.monotonic_us();
        jobs.retain_mut(|(job, due_us)| {
            *due_us > now_us || job.resume().map(|rest| *due_us = now_us + rest.as_micros() as u64).is_some()
        });
        if jobs.is_empty() {
            return;
        }
        suspend(CHECK_INTERVAL);
    }
}

async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Whether the caller is a job, and so may wait.
pub fn is_job() -> bool {
    SUSPENDER.get().is_some()
}

/// Suspends the running job for the duration `rest`.
#[expect(unsafe_code, reason = "code deep inside a job has no other way to reach its coroutine")]
fn suspend(rest: Duration) {
    let Some(suspender) = SUSPENDER.get() else { return };
    // SAFETY: the running coroutine has set the pointer. It points to the coroutine's own stack, which lives
    // until the coroutine ends. Only that coroutine's code gets here, because `resume` restores the caller's
    // value when the coroutine stops.
    unsafe { suspender.as_ref() }.suspend(rest);
    SUSPENDER.set(Some(suspender));
}

/// Suspends the calling job for this much simulated time.
pub fn sleep(time: Duration) {
    suspend(time.max(CHECK_INTERVAL));
}

/// Called by a job between two steps, to let other work run. The job must hold no lock except those of
/// [`super::super::locks`].
pub fn yield_now() {
    if is_job()
        && let Some(world) = world()
    {
        suspend(world.job_pause());
    }
}

/// Waits for a lock that another job of the same node holds.
///
/// # Panics
/// When no job of the node can make progress, so that the lock is never released.
pub(in crate::platform) fn wait_for_lock<G>(mut try_lock: impl FnMut() -> Option<G>) -> G {
    if is_job() {
        loop {
            suspend(CHECK_INTERVAL);
            if let Some(guard) = try_lock() {
                return guard;
            }
        }
    }
    let world = world().expect("only a simulated world has jobs that hold locks");
    world.note_blocked();
    let node = world.running_node();
    for _ in 0..TRIES_MAX {
        let jobs: Vec<Rc<Job>> = JOBS.with_borrow(|jobs| jobs.iter().filter_map(Weak::upgrade).collect());
        let mut has_continued = false;
        for job in jobs.iter().filter(|job| job.node == node) {
            has_continued |= job.coroutine.borrow().is_some();
            job.resume();
            if let Some(guard) = try_lock() {
                return guard;
            }
        }
        assert!(has_continued, "deadlock: a task waits for a lock that no job of its node can release");
    }
    panic!("deadlock: a task waits for a lock that is never released");
}

/// Suspends the calling job until the future `what` is ready. Returns `None` when the caller is not a job.
pub fn wait_for<T>(what: impl Future<Output = T>) -> Option<T> {
    let mut what = pin!(what);
    while is_job() {
        if let Poll::Ready(done) = what.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return Some(done);
        }
        suspend(CHECK_INTERVAL);
    }
    None
}
