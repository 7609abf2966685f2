//! The ways in which a machine can be sick (partly broken), and the layouts and loads with which they are
//! combined.

use std::fmt;

use super::super::layout::Layout;

/// What is wrong with the machine. The sicknesses of its link spare the clients' connections, so that a sick
/// master keeps getting writes that it could acknowledge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sickness {
    /// A tenth of all packets is lost.
    PacketLoss,
    /// Packets above 1,400 bytes are lost.
    LargePacketsLost,
    /// Everything that the machine sends is lost.
    OutgoingLost,
    /// Everything that is sent to the machine is lost.
    IncomingLost,
    /// Its link carries 10 Mbit/s, which is less than the bulk pipeline sends.
    LowBandwidth,
    /// Its packets are 300 ms late.
    Delay,
    /// Its link is down in every other second.
    Flapping,
    /// Each of its connections carries only 5 KB/s after its first megabyte.
    OldConnectionsThrottled,
    /// Its disk stands still for 2.5 s, works for 0.2 s, and so on.
    StallingDisk,
    /// Each sync takes 400 ms.
    SlowDisk,
    /// Its nodes stand still for 1 s, run for 0.2 s, and so on.
    Stutter,
    /// Its wall clock is a day ahead.
    WrongClock,
}

const SICKNESSES: [Sickness; 12] = [
    Sickness::PacketLoss,
    Sickness::LargePacketsLost,
    Sickness::OutgoingLost,
    Sickness::IncomingLost,
    Sickness::LowBandwidth,
    Sickness::Delay,
    Sickness::Flapping,
    Sickness::OldConnectionsThrottled,
    Sickness::StallingDisk,
    Sickness::SlowDisk,
    Sickness::Stutter,
    Sickness::WrongClock,
];

/// Which member of the first shard runs on the sick machine. With several shards, the machine also has
/// members of other shards. The first shard's master leads the metadata group at the beginning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SickMember {
    /// The master.
    Master,
    /// A replica.
    Replica,
}

/// What clients write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writes {
    /// Each shard has a client that waits for each reply before it writes again.
    Light,
    /// In addition, one client pipelines 2 MB/s into the first shard.
    Bulk,
}

const LAYOUTS: [Layout; 4] =
    [Layout::ThreeCopies, Layout::TwoCopiesAndWitness, Layout::Pairs, Layout::ThreeTriples];

/// The circumstances of one run. It is displayed as its name, such as `Pairs-Stutter-Master-Bulk`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Combination {
    /// A layout on three machines.
    pub layout: Layout,
    /// What is wrong with the sick machine.
    pub sickness: Sickness,
    /// Whose machine is sick.
    pub member: SickMember,
    /// What clients write.
    pub writes: Writes,
}

impl Combination {
    /// All combinations.
    pub fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for layout in LAYOUTS {
            for sickness in SICKNESSES {
                for member in [SickMember::Master, SickMember::Replica] {
                    all.extend([Writes::Light, Writes::Bulk].map(|writes| Self {
                        layout,
                        sickness,
                        member,
                        writes,
                    }));
                }
            }
        }
        all
    }

    /// The combination with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|combination| combination.to_string() == name)
    }
}

impl fmt::Display for Combination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { layout, sickness, member, writes } = self;
        write!(f, "{layout:?}-{sickness:?}-{member:?}-{writes:?}")
    }
}
