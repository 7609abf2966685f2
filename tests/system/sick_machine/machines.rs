//! The three machines of one run: their network and their folders.

use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_harness::loop_device::MountedDisk;
use holdfast_harness::network::{MACHINES, Network};

use super::sickness::Sickness;

/// The data are removed when this is dropped. The logs stay.
pub struct Machines {
    pub network: Network,
    directory: PathBuf,
    /// One for each machine, if the sickness needs that. It is not yet known which machine will lead.
    disks: Vec<MountedDisk>,
}

impl Machines {
    pub fn create(directory: &Path, sickness: Sickness) -> Result<Self> {
        let network = Network::create()?;
        network.use_real_packet_sizes()?;
        let mut machines = Self { network, directory: directory.to_owned(), disks: Vec::new() };
        std::fs::create_dir(machines.data())?;
        if sickness.needs_own_disk() {
            for machine in 0..MACHINES {
                let file = machines.data().join(format!("{machine}.disk"));
                machines.disks.push(MountedDisk::create(&file, 4 << 30)?);
            }
        }
        Ok(machines)
    }

    fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub fn disk(&self, machine: usize) -> PathBuf {
        let disk = self.disks.get(machine);
        disk.map_or_else(|| self.data().join(machine.to_string()), |disk| disk.path().to_owned())
    }

    /// A log file. It is on no machine's disk, so it outlasts the machine.
    pub fn log(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.log"))
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        self.disks.clear();
        if let Err(error) = std::fs::remove_dir_all(self.data()) {
            eprintln!("{} is left behind: {error}", self.data().display());
        }
    }
}
