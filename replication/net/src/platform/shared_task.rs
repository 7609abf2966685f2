//! A task that may be run by the thread that wakes it, so that the task's own thread need not be woken.
//! Waking a sleeping thread costs about as much as serving a request. The task is one future under one lock,
//! so its actions and their order do not depend on which thread runs it.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::platform::threads;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

thread_local! {
    /// During [`run_woken_here`]: the tasks that this thread has woken.
    static WOKEN: RefCell<Option<Vec<Arc<Task>>>> = const { RefCell::new(None) };
    /// Whether this thread is running the task of another thread.
    static IS_GUEST: Cell<bool> = const { Cell::new(false) };
}

struct Task {
    /// The task's future, or `None` once it has finished or was dropped.
    future: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    /// Wakes the caller of [`shared`].
    owner: Mutex<Waker>,
    runtime: Handle,
}

impl Task {
    fn wake_owner(&self) {
        self.owner.lock().wake_by_ref();
    }

    fn run_as_owner(self: &Arc<Self>) {
        let (waker, mut future) = (Waker::from(self.clone()), self.future.lock());
        future.take_if(|future| future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    }

    fn run_as_guest(self: Arc<Self>) {
        let Some(mut future) = self.future.try_lock() else { return self.wake_owner() };
        // The task's timers and subtasks must not run on this thread, because this thread may run a long
        // command next. The task's next wake-up must not depend on this thread either, because tokio would
        // defer the wake-up if this thread's own task has used up its scheduling budget.
        let waker = Waker::from(self.clone());
        let _runtime = self.runtime.enter();
        IS_GUEST.set(true);
        future.take_if(|future| {
            pin!(tokio::task::unconstrained(future)).poll(&mut Context::from_waker(&waker)).is_ready()
        });
        IS_GUEST.set(false);
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let note =
            |woken: &RefCell<Option<Vec<_>>>| woken.borrow_mut().as_mut().map(|all| all.push(self.clone()));
        if !matches!(WOKEN.try_with(note), Ok(Some(()))) {
            self.wake_owner();
        }
    }
}

/// Drops the future when the owner is dropped. This breaks a reference cycle, because the future's wakers
/// keep the task alive.
struct Owner(Arc<Task>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.future.lock().take();
    }
}

/// Awaits `work`, and lets threads that wake it within [`run_woken_here`] run it. Once this future is
/// dropped, no thread runs `work` any more.
///
/// # Panics
/// Outside a runtime.
pub async fn shared<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let (done, mut result) = oneshot::channel();
    let future = Box::pin(async move { drop(done.send(work.await)) });
    let owner = Mutex::new(Waker::noop().clone());
    let task = Owner(Arc::new(Task { future: Mutex::new(Some(future)), owner, runtime: Handle::current() }));
    let result = poll_fn(|context| {
        task.0.owner.lock().clone_from(context.waker());
        task.0.run_as_owner();
        Pin::new(&mut result).poll(context)
    });
    result.await.expect("the future is dropped only after it has sent its result")
}

/// Calls `wake`, and then runs the [`shared`] tasks that it has woken until they wait again. The caller must
/// hold no lock that these tasks take; `wake` may take any.
pub fn run_woken_here<R>(wake: impl FnOnce() -> R) -> R {
    // A simulation has no real threads (it runs them as tasks), so there is no thread wake-up to save.
    if !threads::are_real() {
        return wake();
    }
    let outer = WOKEN.replace(Some(Vec::new()));
    let result = wake();
    WOKEN.replace(outer).into_iter().flatten().for_each(Task::run_as_guest);
    result
}

/// When awaited within a [`shared`] task, makes the code that follows run on the task's own thread.
pub async fn on_own_thread() {
    poll_fn(|context| {
        if !IS_GUEST.get() {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use std::sync::mpsc;
    use std::thread::current;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::platform::{OwnThread, sleep_ms, spawn};

    #[test]
    fn a_task_runs_on_the_thread_that_offers_it_and_does_not_depend_on_that_thread_afterwards() {
        let (thread, me) = (OwnThread::start("own").unwrap(), current().id());
        let ((step, mut steps), (report, reports)) = (unbounded_channel(), mpsc::channel());
        let work = async move {
            while let Some(step) = steps.recv().await {
                match step {
                    "long" => on_own_thread().await,
                    "timer" => sleep_ms(20).await,
                    _ => {}
                }
                report.send(current().id()).unwrap();
            }
        };
        let task = thread.enter(|| spawn(shared(work)));
        let runs_here = |name, is_offered| {
            // The shared task is known to be waiting for its next step once its thread has run another task.
            let (idle, is_idle) = mpsc::channel();
            thread.enter(|| spawn(async move { idle.send(()) }));
            is_idle.recv().unwrap();
            if is_offered { run_woken_here(|| step.send(name)) } else { step.send(name) }.unwrap();
            reports.recv().unwrap() == me
        };
        assert!(!runs_here("short", false));
        assert!(runs_here("short", true));
        assert!(!runs_here("long", true));
        assert!(!runs_here("timer", true));
        task.abort();
        assert!(reports.recv().is_err(), "the future is dropped with its owner");
    }
}
