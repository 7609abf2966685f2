//! Decides from the members' reports where the master is.
//!
//! The proxy believes that a member is the master only if that member says so itself, and only while no
//! member has reported a later epoch or an election. So a member with a stale view cannot lead it back.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use holdfast_ids::{ClusterId, Epoch, NodeId};

use crate::client::forwarding::route_report::{ReportedMember, Role, RouteReport};

/// A member that is connected and keeps reporting.
pub struct Heard {
    /// Where its bus has answered.
    pub address: SocketAddr,
    /// Its newest report.
    pub report: RouteReport,
}

/// What the proxy knows about its replica set.
#[derive(Default)]
pub struct Routes {
    /// The replica set of the first master that has reported. The proxy never changes to another one, because
    /// an address may be reused by a replica set with other data.
    cluster: Option<ClusterId>,
    heard: BTreeMap<NodeId, Heard>,
    /// The members that were heard earlier, and are not heard now.
    lost: BTreeSet<NodeId>,
    /// The newest master that has reported, even if it has been replaced since.
    pub last_master: Option<(NodeId, Epoch)>,
    /// The newest epoch that any member has reported.
    pub newest_epoch: Epoch,
    /// The newest epoch whose master is known to have been deposed by an election.
    pub deposed_epoch: Option<Epoch>,
    /// The members, as the newest report lists them.
    pub members: Vec<ReportedMember>,
}

impl Routes {
    /// Takes in a report of `member`.
    pub fn hear(&mut self, member: NodeId, heard: Heard) {
        let RouteReport { cluster, epoch, role, members, .. } = &heard.report;
        let epoch = Epoch(*epoch);
        if *role == Role::Master && self.cluster.is_none() {
            *self =
                Self { cluster: Some(*cluster), heard: std::mem::take(&mut self.heard), ..Self::default() };
            // Reports that have arrived earlier may show that this master is stale.
            for (other, heard) in std::mem::take(&mut self.heard) {
                self.hear(other, heard);
            }
        }
        let is_informed = matches!(role, Role::Master | Role::Follower | Role::Electing);
        if is_informed && self.cluster.is_none_or(|own| own == *cluster) && epoch >= self.newest_epoch {
            self.newest_epoch = epoch;
            if *role == Role::Master || self.master().is_none() {
                self.members.clone_from(members);
            }
            match role {
                Role::Master => self.last_master = Some((member, epoch)),
                Role::Electing => self.deposed_epoch = Some(epoch),
                _ => {}
            }
        }
        self.lost.remove(&member);
        self.lost.retain(|lost| self.members.iter().any(|listed| listed.id == *lost));
        self.heard.insert(member, heard);
    }

    /// Records that `member` does not report any more.
    pub fn lose(&mut self, member: NodeId) {
        self.lost.extend(self.heard.remove(&member).map(|_| member));
    }

    /// The newest report of `member`, if it is heard.
    pub fn of(&self, member: NodeId) -> Option<&Heard> {
        self.heard.get(&member)
    }

    /// The members of the proxy's replica set that are heard.
    pub fn heard(&self) -> impl Iterator<Item = &Heard> {
        self.heard.values().filter(|heard| self.cluster.is_none_or(|own| own == heard.report.cluster))
    }

    /// The last master, unless it is known to have been replaced. It may be silent.
    fn master_in_office(&self) -> Option<(NodeId, Epoch)> {
        self.last_master.filter(|(_, epoch)| *epoch == self.newest_epoch && Some(*epoch) > self.deposed_epoch)
    }

    /// The master on which sessions can be opened now.
    pub fn master(&self) -> Option<(NodeId, Epoch)> {
        let says_so =
            |heard: &Heard| heard.report.role == Role::Master && Some(heard.report.cluster) == self.cluster;
        self.master_in_office().filter(|(master, _)| self.of(*master).is_some_and(says_so))
    }

    /// The members whose links are to be dropped. A master in office is never among them: it may only have
    /// been paused, and no other member could take its sessions.
    pub fn silent(&self) -> Vec<NodeId> {
        let master = self.master_in_office().map(|(master, _)| master);
        self.lost.iter().copied().filter(|member| Some(*member) != master).collect()
    }

    /// Whether the proxy hears no member of its replica set, but hears the master of another one.
    pub fn is_replaced(&self) -> bool {
        self.heard().next().is_none() && self.heard.values().any(|heard| heard.report.role == Role::Master)
    }

    /// Why there is no [`Self::master`].
    pub fn why_no_master(&self) -> Option<String> {
        if self.master().is_some() {
            return None;
        }
        let refusal = self.heard().find_map(|heard| match &heard.report.role {
            Role::Refusing(why) => Some(why.as_str()),
            _ => None,
        });
        let why = match refusal {
            Some(why) => why,
            None if self.is_replaced() => {
                "the members now belong to another replica set: restart the proxy to use it"
            }
            None if self.heard().next().is_none() => "no member answers",
            None => "the replica set has no master that answers",
        };
        Some(why.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::forwarding::route_report::ReportedSettings;

    const MEMBERS: [NodeId; 3] = [NodeId([0; 20]), NodeId([1; 20]), NodeId([2; 20])];

    fn heard(cluster: u8, epoch: u64, role: Role) -> Heard {
        let member = |id| ReportedMember { id, host: String::new(), port: 1, is_successor: false };
        let report = RouteReport {
            cluster: ClusterId([cluster; 20]),
            epoch,
            role,
            members: MEMBERS.map(member).into(),
            is_busy: false,
            long_script: None,
            settings: ReportedSettings { node_timeout_ms: 0, query_buffer_bytes_max: 0, confirm_ms: 0 },
        };
        Heard { address: ([127, 0, 0, 1], 1).into(), report }
    }

    #[test]
    fn only_a_master_that_no_member_knows_to_be_replaced_is_followed() {
        let mut routes = Routes::default();
        for (member, epoch, role, master) in [
            (1, 4, Role::Follower, None),
            (2, 3, Role::Master, None),
            (0, 4, Role::Master, Some((0, 4))),
            (2, 3, Role::Electing, Some((0, 4))),
            (1, 4, Role::Electing, None),
            (0, 4, Role::Master, None),
            (1, 5, Role::Master, Some((1, 5))),
            (0, 4, Role::Master, Some((1, 5))),
            (2, 9, Role::Unavailable(String::new()), Some((1, 5))),
            (2, 6, Role::Follower, None),
        ] {
            routes.hear(MEMBERS[member], heard(1, epoch, role.clone()));
            let master = master.map(|(member, epoch): (usize, _)| (MEMBERS[member], Epoch(epoch)));
            assert_eq!(routes.master(), master, "after {role:?} of member {member} in epoch {epoch}");
        }
    }

    #[test]
    fn the_link_to_a_silent_master_is_kept_until_the_master_is_deposed() {
        let mut routes = Routes::default();
        routes.hear(MEMBERS[0], heard(1, 4, Role::Master));
        routes.lose(MEMBERS[0]);
        assert_eq!((routes.master(), routes.silent()), (None, vec![]));
        routes.hear(MEMBERS[1], heard(1, 4, Role::Electing));
        assert_eq!(routes.silent(), [MEMBERS[0]]);
    }

    #[test]
    fn the_master_of_another_replica_set_is_never_followed() {
        let mut routes = Routes::default();
        routes.hear(MEMBERS[0], heard(1, 4, Role::Master));
        routes.hear(MEMBERS[1], heard(2, 9, Role::Master));
        assert!(routes.master() == Some((MEMBERS[0], Epoch(4))) && !routes.is_replaced());
        routes.hear(MEMBERS[0], heard(2, 10, Role::Master));
        assert!(routes.master().is_none() && routes.is_replaced());
    }
}
