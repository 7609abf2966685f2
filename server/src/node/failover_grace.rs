//! Keeps a member ready while its shard changes its master.
//!
//! In an election or a handover, every member of the shard waits briefly, either for its new role or for the
//! new master's log. If that made the members unready, a load balancer would remove all of them at once. So a
//! member that was ready stays ready for a limited time. A member that has just started gets no such grace
//! period, because a rolling restart stops the next member as soon as this one is ready.

use holdfast_ids::Epoch;

/// During a change of master, a waiting member still reports that it is ready for at most this long, or for
/// the node timeout if that is longer. A wait that begins within the same time after a change of master is
/// attributed to that change.
const GRACE_MS: u64 = 10_000;

/// What a member waits for, with the text that health checks show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// The member is a replica that could take over, and has lost the link to its master. This is the first
    /// sign of a master's death.
    Link(&'static str),
    /// The member has its data, and waits for a normal step of a change of master, such as getting its lease.
    Role(&'static str),
    /// The member waits for a reason that is unrelated to a change of master.
    Other(&'static str),
}

impl Wait {
    /// The text that health checks show.
    pub fn text(self) -> &'static str {
        let (Self::Link(text) | Self::Role(text) | Self::Other(text)) = self;
        text
    }
}

/// The state of a member's shard.
#[derive(Clone, Copy, Default, Debug)]
pub struct ShardMastership {
    /// The shard's epoch.
    pub epoch: Epoch,
    /// An election or a handover is under way.
    pub is_changing: bool,
    /// `cluster-node-timeout`.
    pub node_timeout_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Standing {
    #[default]
    Unready,
    Ready,
    /// The member is waiting, but counts as ready until the given time.
    Excused {
        until_ms: u64,
    },
}

/// What a member remembers of its readiness. Times are in ms on the monotonic clock.
#[derive(Default, Debug)]
pub struct FailoverGrace {
    standing: Standing,
    epoch: Option<Epoch>,
    /// Until this time, a wait is attributed to the last change of master.
    explains_until_ms: u64,
}

impl FailoverGrace {
    /// Records what the member waits for now. Returns `wait`, or `None` if the member counts as ready
    /// although it waits.
    pub fn judge(&mut self, now_ms: u64, shard: ShardMastership, wait: Option<Wait>) -> Option<Wait> {
        let end_ms = now_ms + GRACE_MS.max(shard.node_timeout_ms);
        let has_new_epoch = self.epoch.replace(shard.epoch).is_some_and(|before| before != shard.epoch);
        if shard.is_changing || has_new_epoch {
            self.explains_until_ms = end_ms;
        }
        let is_explained = match wait {
            Some(Wait::Link(_)) => true,
            Some(Wait::Role(_)) => now_ms < self.explains_until_ms,
            Some(Wait::Other(_)) | None => false,
        };
        self.standing = match self.standing {
            _ if wait.is_none() => Standing::Ready,
            Standing::Ready if is_explained => Standing::Excused { until_ms: end_ms },
            Standing::Excused { until_ms } if is_explained && now_ms < until_ms => self.standing,
            _ => Standing::Unready,
        };
        wait.filter(|_| self.standing == Standing::Unready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: Option<Wait> = Some(Wait::Link("link"));
    const ROLE: Option<Wait> = Some(Wait::Role("role"));

    /// Whether a member is ready after each step. A step has the time, the shard's epoch, and the wait.
    fn readiness<const N: usize>(steps: [(u64, u64, Option<Wait>); N]) -> [bool; N] {
        let mut grace = FailoverGrace::default();
        steps.map(|(now_ms, epoch, wait)| {
            grace
                .judge(now_ms, ShardMastership { epoch: Epoch(epoch), ..ShardMastership::default() }, wait)
                .is_none()
        })
    }

    #[test]
    fn a_member_that_was_ready_stays_ready_through_a_change_of_master_but_not_for_ever() {
        let steps =
            [(0, 1, None), (1, 1, LINK), (2, 2, ROLE), (GRACE_MS + 1, 3, ROLE), (GRACE_MS + 2, 4, LINK)];
        assert_eq!(readiness(steps), [true, true, true, false, false]);
    }

    #[test]
    fn a_member_that_has_just_started_gets_no_grace() {
        assert_eq!(readiness([(0, 1, LINK), (1, 2, ROLE), (2, 2, None)]), [false, false, true]);
    }

    #[test]
    fn a_wait_that_no_change_of_master_explains_counts_at_once() {
        assert_eq!(readiness([(0, 1, None), (1, 1, ROLE)]), [true, false]);
        assert_eq!(readiness([(0, 1, None), (1, 2, Some(Wait::Other("disk")))]), [true, false]);
    }
}
