//! Causes of trouble: one name for each reason why a node, a replica or a cluster is not healthy. The log,
//! INFO, CLUSTER INFO, `holdfast status`, errors to clients and the documentation use the same names, so that
//! a name seen in one place can be looked up in all others.

/// Why a node, a replica or a cluster is not healthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The node is not a member of a cluster yet.
    NotJoined,
    /// The node has no contact with a majority of the metadata group's voters.
    Minority,
    /// The node's copy of the cluster's metadata (the registry) is older than the voters' copy.
    CatchingUpWithTheGroup,
    /// The voters have not granted this master a lease, which it needs to serve clients. The master is being
    /// replaced, or has been replaced and does not know it yet.
    NoLease,
    /// The node's data directory is a copy of a running node's directory.
    CopyOfNode,
    /// A slot has no owner.
    SlotUnassigned,
    /// The master of a slot has failed, and no replica has taken over yet.
    SlotFailed,
    /// The disk that holds the log is full.
    DiskFull,
    /// The disk that holds the log has refused a write or a sync.
    DiskFailed,
    /// The node's files were deleted or moved while it ran.
    FilesDeleted,
    /// The replica was shut down, and therefore left the in-sync set (the replicas that writes wait for) of
    /// its own accord.
    Left,
    /// The master has no connection to the replica.
    LinkDown,
    /// The replica receives a full copy of its master's data.
    FullCopy,
    /// The replica's log does not accept any more records, or the replica's disk syncs too slowly.
    Disk,
    /// The replica is connected, but has sent nothing since the master last sent it something.
    Silent,
    /// The replica answers, but falls behind.
    Lag,
    /// The replica has not caught up with the master's log yet, or has caught up only just now.
    CatchingUp,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 17] = [
        Self::NotJoined,
        Self::Minority,
        Self::CatchingUpWithTheGroup,
        Self::NoLease,
        Self::CopyOfNode,
        Self::SlotUnassigned,
        Self::SlotFailed,
        Self::DiskFull,
        Self::DiskFailed,
        Self::FilesDeleted,
        Self::Left,
        Self::LinkDown,
        Self::FullCopy,
        Self::Disk,
        Self::Silent,
        Self::Lag,
        Self::CatchingUp,
    ];

    /// The name under which logs, INFO and the documentation show this cause.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotJoined => "not_joined",
            Self::Minority => "no_majority_of_voters_heard",
            Self::CatchingUpWithTheGroup => "catching_up_with_the_metadata_group",
            Self::NoLease => "no_lease_from_the_voters",
            Self::CopyOfNode => "copy_of_a_running_node",
            Self::SlotUnassigned => "slot_unassigned",
            Self::SlotFailed => "slot_master_failed",
            Self::DiskFull => "disk_full",
            Self::DiskFailed => "disk_failed",
            Self::FilesDeleted => "files_deleted",
            Self::Left => "left",
            Self::LinkDown => "link_down",
            Self::FullCopy => "full_copy",
            Self::Disk => "disk",
            Self::Silent => "silent",
            Self::Lag => "lag",
            Self::CatchingUp => "catching_up",
        }
    }
}

impl core::fmt::Display for Cause {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::string::String;

    use super::*;

    /// The first cells of all table rows in the documents that explain causes.
    fn explained() -> String {
        let documents = [
            include_str!("../../../docs/operations/runbook/clusterdown.md"),
            include_str!("../../../docs/operations/runbook/replica-out-of-sync.md"),
            include_str!("../../../docs/operations/runbook/README.md"),
        ];
        let rows = documents.iter().flat_map(|text| text.lines()).filter_map(|line| line.strip_prefix("| "));
        rows.filter_map(|row| row.split(" | ").next()).collect::<std::vec::Vec<_>>().join("\n")
    }

    #[test]
    fn each_cause_has_a_unique_name_and_is_documented() {
        let explained = explained();
        let mut names = BTreeSet::new();
        for cause in Cause::ALL {
            let name = cause.name();
            assert!(names.insert(name), "{name} is the name of two causes");
            let in_a_row = std::format!("`{name}`");
            let in_a_reason = std::format!("({name})`");
            assert!(
                explained.contains(&in_a_row) || explained.contains(&in_a_reason),
                "the runbook has no row for {name}"
            );
        }
    }
}
