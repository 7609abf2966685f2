//! A client that deletes partitioned sorted sets, and continues to use each set under its other name. Until
//! the parts are deleted, the set answers as before. From then on every command is refused. The set must
//! never look as if it had fewer members.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::caller::{Caller, Progress, Sent};
use super::application::{Application, Verdict};
use super::partitioned_set::{FIXED, PartitionedSet};
use crate::client::Reply;

/// What the client has seen.
#[derive(Default)]
pub struct DeletedSets {
    /// Number of deleted sets whose other name has returned the expected error.
    ended: Cell<usize>,
    complaints: RefCell<Vec<String>>,
}

impl DeletedSets {
    /// Makes sets and deletes them until the clients are stopped. Each new set reuses the same first name,
    /// and has a second name of its own.
    pub async fn run_client(self: Rc<Self>, mut caller: Caller, progress: Rc<Progress>) {
        let name = Application::DeletedSets.tag();
        for number in 0_u32.. {
            if progress.stop.get() {
                break;
            }
            let other: Arc<str> = Arc::from(format!("{name}{number}"));
            let is_created = PartitionedSet::is_created(&[name.clone(), other.clone()], &mut caller).await;
            caller.call_until_answered(&name, &["DEL", &name]).await;
            if is_created {
                self.use_until_ended(&other, &mut caller, &progress).await;
            }
        }
        progress.end_client();
    }

    async fn use_until_ended(&self, name: &Arc<str>, caller: &mut Caller, progress: &Progress) {
        while !progress.stop.get() {
            match caller.send(name, &["ZCARD", name]).await {
                Sent::Reply(Reply::Integer(count)) if count == FIXED as i64 => progress.count_answer(),
                Sent::Reply(Reply::Integer(count)) => {
                    let complaint = format!("{name} was deleted, and shows {count} of {FIXED} members");
                    return self.complaints.borrow_mut().push(complaint);
                }
                Sent::Reply(Reply::Error(text)) if text.starts_with("ERR parts of this") => {
                    return self.ended.set(self.ended.get() + 1);
                }
                // The set is not served at the moment.
                _ => {}
            }
            sleep(Duration::from_millis(caller.rng.u64(5..50))).await;
        }
    }

    /// The violations, and the number of sets that have ended. `left` describes the parts of deleted sets
    /// that nodes still have.
    pub fn verdict(&self, left: Vec<String>) -> Verdict {
        ([self.complaints.borrow().clone(), left].concat(), self.ended.get())
    }
}
