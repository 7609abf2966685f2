//! Adds jobs that exist only in a quarantine to the live queues. Restoring a queue's whole value would not
//! help, because the live queue contains newer jobs, and its workers have already done the older ones.

use std::collections::{BTreeMap, HashMap};

use anyhow::Result;
use holdfast_ids::DatabaseId;
use holdfast_storage::mutation::ListEnd;

use crate::client::connections::{Target, command};
use crate::client::errors::Failure;
use crate::client::servers::Servers;
use crate::print::{counted, print_line, quoted};

/// Elements that one request reads.
const PAGE: usize = 1000;
/// About this many bytes of a list's older jobs are kept in memory, besides those that equal an unsent job.
const OLDER_BYTES_MAX: usize = 8 << 20;
/// Approximate memory of a job in a hash table, in addition to the job's contents.
const ENTRY_BYTES: usize = 64;

/// A job, and the end of the list at which it was pushed.
pub(super) type Job = (ListEnd, Vec<u8>);

/// The jobs of one list.
#[derive(Default)]
pub(super) struct Queue {
    /// The jobs that the quarantined writes have pushed, in the order of the pushes.
    pub unsent: Vec<Job>,
    /// For each job that was in the list before the quarantined writes, how many times it occurred.
    pub older: HashMap<Vec<u8>, usize>,
    /// The number of older jobs that are left out of `older`, because the list may be larger than memory.
    /// None of them equals an unsent job of the same quarantine.
    pub more_older: usize,
}

impl Queue {
    /// Drops the jobs that are not among `elements`, the current contents of the list.
    pub fn keep_only<'e>(&mut self, elements: impl Iterator<Item = std::borrow::Cow<'e, [u8]>>) {
        let mut left: HashMap<Vec<u8>, usize> = self.unsent.iter().map(|(_, job)| (job.clone(), 0)).collect();
        let mut kept_bytes = 0;
        for element in elements {
            if let Some(count) = left.get_mut(&element[..]) {
                *count += 1;
            } else if kept_bytes < OLDER_BYTES_MAX {
                kept_bytes += element.len() + ENTRY_BYTES;
                left.insert(element.into_owned(), 1);
            } else {
                self.more_older += 1;
            }
        }
        left.retain(|_, count| *count > 0);
        self.unsent.retain(|(_, job)| take(&mut left, job));
        self.older = left;
    }
}

fn take(counts: &mut HashMap<Vec<u8>, usize>, job: &[u8]) -> bool {
    counts.get_mut(job).filter(|count| **count > 0).map(|count| *count -= 1).is_some()
}

/// The job queues that were found in the quarantines, by database and name.
#[derive(Default)]
pub(super) struct Queues(pub BTreeMap<(DatabaseId, Vec<u8>), Queue>);

/// The target's `at-least-once-keys`.
pub(super) fn patterns_of(servers: &Servers) -> Result<Vec<String>> {
    let mut node = servers.connect(&servers.masters()?.asked)?;
    match node.call::<BTreeMap<String, String>>(&["CONFIG", "GET", "at-least-once-keys"]) {
        Err(error) if Failure::of(&error).has_code(&["NOPERM"]) => {
            print_line(
                "warning: this user cannot ask which lists are job queues (the at-least-once-keys \
                 setting); name the queues with --queue",
            );
            Ok(Vec::new())
        }
        found => Ok(found?.values().flat_map(|all| all.split_whitespace()).map(str::to_owned).collect()),
    }
}

impl Queues {
    /// Pushes the unsent jobs to the live queues. Unless `adds_equal` is set, a job is skipped if an equal
    /// job is already waiting in the live queue.
    pub fn add_to(&self, servers: &Servers, adds_equal: bool, is_dry: bool) -> Result<()> {
        let mut target = Target::new(servers);
        for ((database, name), Queue { unsent, older, more_older }) in &self.0 {
            let target = target.database(database.0.into());
            let mut waiting = HashMap::from_iter(unsent.iter().map(|(_, job)| (job.clone(), 0)));
            for first in (0..).step_by(PAGE) {
                let range = command("LRANGE", name).arg(first).arg(first + PAGE - 1).clone();
                let page: Vec<Vec<u8>> = redis::from_redis_value(target.demand(&[range])?.remove(0))?;
                page.iter().for_each(|job| waiting.get_mut(job).into_iter().for_each(|count| *count += 1));
                if page.len() < PAGE {
                    break;
                }
            }
            // An equal job in the live queue may be an older job, and then does not count as a duplicate.
            waiting
                .iter_mut()
                .for_each(|(job, count)| *count -= older.get(job).map_or(0, |it| *it.min(count)));
            let push = |(end, job): &Job| {
                command(if *end == ListEnd::Left { "LPUSH" } else { "RPUSH" }, name).arg(job).clone()
            };
            let (equal, new): (Vec<_>, Vec<_>) =
                unsent.iter().partition(|(_, job)| !adds_equal && take(&mut waiting, job));
            let pushes = Vec::from_iter(new.into_iter().map(push));
            target.demand(if is_dry { &[] } else { &pushes })?;
            let verb = if is_dry { "would get" } else { "got" };
            print_line(format!("the queue {} {verb} {}", quoted(name), counted(pushes.len() as u64, "job")));
            if let Some((_, job)) = equal.first() {
                let count = counted(equal.len() as u64, "job");
                let job = quoted(&job[..job.len().min(100)]);
                print_line(format!(
                    "  left out: {count} equal to a job that is already waiting in the queue, such as \
                     {job}. With --equal-jobs such jobs are added anyway, even those that an earlier run \
                     has already added"
                ));
            }
            if let older @ 1.. = older.values().sum::<usize>() + more_older {
                let older = counted(older as u64, "job");
                print_line(format!(
                    "  left out: {older} from before the quarantined writes. --replace restores the whole list"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;

    #[test]
    fn the_older_jobs_of_a_long_list_are_only_counted() {
        let job = |number: u32| format!("{number:010000}").into_bytes();
        let unsent = [1999, 5000].map(|number| (ListEnd::Right, job(number))).to_vec();
        let mut queue = Queue { unsent, ..Queue::default() };
        queue.keep_only((0..2000).chain([1999]).map(|number| Cow::Owned(job(number))));
        assert!(queue.unsent == [(ListEnd::Right, job(1999))]);
        assert!(queue.older.len() < 1000 && queue.older[&job(1999)] == 1);
        assert_eq!(queue.older.values().sum::<usize>() + queue.more_older, 2000);
    }
}
