//! What applications do with holdfast besides reading and writing: workers that wait for jobs, scripts,
//! events that a group reads, locks with tokens, messages, a partitioned sorted set. At the end, each
//! application checks that nothing forbidden has happened.

/// The hash tag of an application's keys, and how reports name it.
mod application;
/// Workers that wait for elements of lists.
mod queue;
/// Scripts that change several keys together.
mod scripted_counters;
/// A stream that a group of consumers reads.
mod events;
/// A lock with fencing tokens.
mod locks;
/// Messages about keys, and published messages.
mod key_messages;
/// A sorted set that is spread over all masters.
mod partitioned_set;
/// Partitioned sorted sets that are deleted.
mod deleted_sets;

use std::future::{Future, ready};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use super::caller::{Caller, Progress, TIMEOUT};
use super::findings::Finding;
use super::run::Simulation;
use super::trace::note;
use application::Verdict;
pub use locks::LOCK_MS;

pub use application::Application;

/// How long the last reads may take.
const READ_WITHIN: Duration = Duration::from_secs(60);

/// What the clients of all applications saw.
#[derive(Default)]
pub struct Applications {
    queue: Rc<queue::Queue>,
    scripts: Rc<scripted_counters::ScriptedCounters>,
    events: Rc<events::Events>,
    locks: Rc<locks::Locks>,
    messages: Rc<key_messages::KeyMessages>,
    partitioned_set: Rc<partitioned_set::PartitionedSet>,
    deleted_sets: Rc<deleted_sets::DeletedSets>,
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

impl Simulation {
    /// Starts the clients of these applications.
    pub fn start_applications(
        &mut self,
        applications: &Applications,
        chosen: &[Application],
        progress: &Rc<Progress>,
    ) {
        let addresses = self.addresses();
        let callers = |rng: &mut fastrand::Rng| {
            let rng = fastrand::Rng::with_seed(rng.u64(..));
            Caller::new(addresses.clone(), TIMEOUT, rng)
        };
        let mut tasks: Vec<Task> = Vec::new();
        for application in chosen {
            let mut caller = || callers(&mut self.rng);
            match application {
                Application::Queue => {
                    tasks.push(Box::pin(applications.queue.clone().produce(caller(), progress.clone())));
                    for worker in 0..queue::WORKERS {
                        let work = applications.queue.clone().work(worker, caller(), progress.clone());
                        tasks.push(Box::pin(work));
                    }
                }
                Application::Scripts => {
                    for client in 0..2 {
                        tasks.push(Box::pin(applications.scripts.clone().run_client(
                            client,
                            caller(),
                            progress.clone(),
                        )));
                    }
                }
                Application::Events => {
                    tasks.push(Box::pin(applications.events.clone().produce(caller(), progress.clone())));
                    for consumer in 0..2 {
                        let consume =
                            applications.events.clone().consume(consumer, caller(), progress.clone());
                        tasks.push(Box::pin(consume));
                    }
                }
                Application::Locks => {
                    for client in 0..3 {
                        tasks.push(Box::pin(applications.locks.clone().use_lock(
                            client,
                            caller(),
                            progress.clone(),
                        )));
                    }
                }
                Application::Messages => {
                    tasks.push(Box::pin(applications.messages.clone().write(caller(), progress.clone())));
                    for address in self.addresses() {
                        tasks.push(Box::pin(applications.messages.clone().listen(address, progress.clone())));
                    }
                }
                Application::PartitionedSet => {
                    let set = &applications.partitioned_set;
                    tasks.push(Box::pin(set.clone().create(caller(), progress.clone())));
                    for client in 0..partitioned_set::CLIENTS {
                        tasks.push(Box::pin(set.clone().run_client(client, caller(), progress.clone())));
                    }
                }
                Application::DeletedSets => {
                    let sets = applications.deleted_sets.clone();
                    tasks.push(Box::pin(sets.run_client(caller(), progress.clone())));
                }
            }
        }
        progress.running.set(progress.running.get() + tasks.len());
        tasks.into_iter().enumerate().for_each(|(index, task)| self.start_client(index, task));
    }

    /// Reads what the applications have left, after their clients have ended, and compares it with what the
    /// clients saw.
    ///
    /// # Errors
    /// What is wrong, one line per application.
    pub fn check_applications(
        &mut self,
        applications: &Applications,
        chosen: &[Application],
    ) -> Result<(), String> {
        let mut findings = Vec::new();
        for application in chosen {
            let rng = fastrand::Rng::with_seed(self.rng.u64(..));
            let caller = Caller::new(self.addresses(), TIMEOUT, rng);
            let judge: Pin<Box<dyn Future<Output = Verdict>>> = match application {
                Application::Queue => Box::pin(applications.queue.clone().judge(caller)),
                Application::Scripts => Box::pin(applications.scripts.clone().judge(caller)),
                Application::Events => Box::pin(applications.events.clone().judge(caller)),
                Application::Locks => Box::pin(applications.locks.clone().judge(caller)),
                Application::Messages => Box::pin(applications.messages.clone().judge(caller)),
                Application::PartitionedSet => Box::pin(applications.partitioned_set.clone().judge(caller)),
                Application::DeletedSets => {
                    // The masters delete the parts later. Until then, the nodes' data still change.
                    let left = self.wait_until_parts_are_deleted();
                    Box::pin(ready(applications.deleted_sets.verdict(left)))
                }
            };
            let Some((complaints, judged)) = self.run_as_operator(READ_WITHIN, judge) else {
                return Err(format!("{}: no answer for the data of {application:?}", Finding::WritesHang));
            };
            note(format_args!("CHECK {application:?}: {judged} judged, {} wrong", complaints.len()));
            self.coverage.add(application.counted(), judged as u64);
            if !complaints.is_empty() {
                let shown = complaints.iter().take(10).cloned().collect::<Vec<_>>().join("; ");
                findings.push(format!("{}: {shown}", application.finding()));
            }
        }
        if findings.is_empty() { Ok(()) } else { Err(findings.join("\n")) }
    }
}
