//! The ways in which a machine is sick. Except for low bandwidth, faults of the network spare the clients.
//! That is the dangerous case, because a sick master still gets writes that it could acknowledge alone.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_harness::loop_device::{Frozen, Throttled};
use holdfast_harness::network::{MACHINES, Network, Packets};
use rustix::process::{Pid, Signal, kill_process};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sickness {
    /// 5 % of the packets are lost in each direction.
    LightLoss,
    /// 30 % of the packets are lost in each direction.
    HeavyLoss,
    /// Packets above 1,400 bytes are lost in both directions.
    LargePacketsLost,
    /// Outgoing packets above 1,400 bytes are lost, but only on the connections that the machine has
    /// accepted. The log flows on those. This sickness has a test of its own, and is not in [`Self::ALL`].
    LargeAnswersLost,
    /// Outgoing packets above 1,400 bytes are lost on each connection that has carried 300 KB, so echoes
    /// pass. This sickness has a test of its own, and is not in [`Self::ALL`].
    OldConnectionsStall,
    /// The machine cannot open connections, and large packets to it are lost, which ends its log stream. Its
    /// pings pass. This sickness has a test of its own, and is not in [`Self::ALL`].
    CannotConnect,
    /// The other machines cannot open connections to this one. This sickness has a test of its own, and is
    /// not in [`Self::ALL`].
    AcceptsNoConnections,
    /// The machine's own connections to the first other machine carry nothing, and its large outgoing packets
    /// are lost. This sickness has a test of its own, and is not in [`Self::ALL`].
    CannotDialOrSendLarge,
    /// The machine sends at most 250 KiB per second to each other machine, which is enough for short echoes.
    /// This sickness has a test of its own, and is not in [`Self::ALL`].
    LimitPerDestination,
    OutgoingLost,
    IncomingLost,
    /// The link carries 8 Mbit/s, which is half of what the bulk writers offer.
    LowBandwidth,
    /// Outgoing packets take 400 ms.
    Delay,
    /// The link is down for a second, and up for a second.
    Flapping,
    /// The disk stands still for 2.5 s, and works for 0.1 s.
    StallingDisk,
    /// The disk takes 10 writes and 1 MB in a second.
    SlowDisk,
    /// The processes stand still for 1 s, and run for 0.2 s.
    Stutter,
    /// The wall clock jumps a day ahead.
    WrongClock,
}

/// The machine that becomes sick.
pub struct Patient<'a> {
    pub network: &'a Network,
    pub machine: usize,
    /// The folder of the machine's data.
    pub disk: PathBuf,
    pub set_clock: &'a (dyn Fn(i64) -> Result<()> + Sync),
    pub processes: Vec<u32>,
}

impl Sickness {
    pub const ALL: [Self; 12] = [
        Self::LightLoss,
        Self::HeavyLoss,
        Self::LargePacketsLost,
        Self::OutgoingLost,
        Self::IncomingLost,
        Self::LowBandwidth,
        Self::Delay,
        Self::Flapping,
        Self::StallingDisk,
        Self::SlowDisk,
        Self::Stutter,
        Self::WrongClock,
    ];

    pub fn needs_own_disk(self) -> bool {
        matches!(self, Self::StallingDisk | Self::SlowDisk)
    }

    /// Keeps the machine sick until the sender of `end` is dropped. Calls `has_begun` when the fault is in
    /// place, which may be more than once.
    pub fn afflict(self, patient: &Patient<'_>, has_begun: impl Fn(), end: &Receiver<()>) -> Result<()> {
        let Patient { network, machine, .. } = *patient;
        let lasts_for = |ms| {
            has_begun();
            end.recv_timeout(Duration::from_millis(ms)) == Err(RecvTimeoutError::Timeout)
        };
        let wait_for_end = || while lasts_for(60_000) {};
        match self {
            Self::LightLoss => patient.lose_both_ways(Packets::Percent(5))?,
            Self::HeavyLoss => patient.lose_both_ways(Packets::Percent(30))?,
            Self::LargePacketsLost => patient.lose_both_ways(Packets::LargerThan(1400))?,
            Self::LargeAnswersLost => patient.lose_outgoing(Packets::ToDialerLargerThan(1400))?,
            Self::OldConnectionsStall => patient.lose_outgoing(Packets::LargeAfterBytes(300_000))?,
            Self::CannotConnect => {
                patient.lose_outgoing(Packets::Opening)?;
                network.lose(&patient.others(), machine, Packets::LargerThan(1400))?;
            }
            Self::AcceptsNoConnections => network.lose(&patient.others(), machine, Packets::Opening)?,
            Self::CannotDialOrSendLarge => {
                network.lose(&[machine], patient.others()[0], Packets::FromDialer)?;
                patient.lose_outgoing(Packets::LargerThan(1400))?;
            }
            Self::LimitPerDestination => patient.lose_outgoing(Packets::LargeAboveRate(250))?,
            Self::OutgoingLost => patient.lose_outgoing(Packets::All)?,
            Self::IncomingLost => network.lose(&patient.others(), machine, Packets::All)?,
            Self::LowBandwidth => network.limit_bandwidth(machine, 8, Duration::from_millis(50))?,
            Self::WrongClock => (patient.set_clock)(24 * 3600)?,
            Self::Delay => {
                let _line = network.delay(machine, Duration::from_millis(400))?;
                wait_for_end();
            }
            Self::SlowDisk => {
                let _throttled = Throttled::new(&patient.disk, 10, 1_000_000)?;
                wait_for_end();
            }
            Self::Flapping => loop {
                patient.lose_both_ways(Packets::All)?;
                lasts_for(1000);
                (0..MACHINES).try_for_each(|to| network.stop_losing(to))?;
                if !lasts_for(1000) {
                    break;
                }
            },
            Self::StallingDisk => loop {
                let frozen = Frozen::new(&patient.disk);
                lasts_for(2500);
                drop(frozen);
                if !lasts_for(100) {
                    break;
                }
            },
            Self::Stutter => loop {
                patient.signal(Signal::STOP)?;
                lasts_for(1000);
                patient.signal(Signal::CONT)?;
                if !lasts_for(200) {
                    break;
                }
            },
        }
        wait_for_end();
        Ok(())
    }
}

impl Patient<'_> {
    fn others(&self) -> Vec<usize> {
        (0..MACHINES).filter(|other| *other != self.machine).collect()
    }

    fn lose_outgoing(&self, packets: Packets) -> Result<()> {
        self.others().into_iter().try_for_each(|to| self.network.lose(&[self.machine], to, packets))
    }

    fn lose_both_ways(&self, packets: Packets) -> Result<()> {
        self.lose_outgoing(packets)?;
        self.network.lose(&self.others(), self.machine, packets)
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        for &process in &self.processes {
            kill_process(Pid::from_raw(process as i32).context("a process has the id 0")?, signal)?;
        }
        Ok(())
    }
}
