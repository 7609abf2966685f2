//! The three machines of one run: their network and their folders.

use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_harness::loop_device::MountedImage;
use holdfast_harness::network::{MACHINES, Network};

use super::sickness::Sickness;

/// The data are removed when this is dropped. The logs stay.
pub struct Machines {
    pub network: Network,
    directory: PathBuf,
    /// One for each machine, if the sickness needs that. It is not yet known which machine will lead.
    images: Vec<MountedImage>,
}

impl Machines {
    pub fn create(directory: &Path, sickness: Sickness) -> Result<Self> {
        let network = Network::create()?;
        network.use_real_packet_sizes()?;
        let mut machines = Self { network, directory: directory.to_owned(), images: Vec::new() };
        std::fs::create_dir(machines.data())?;
        if sickness.needs_own_disk() {
            for machine in 0..MACHINES {
                let image = machines.data().join(format!("{machine}.image"));
                machines.images.push(MountedImage::create(&image, 4 << 30)?);
            }
        }
        Ok(machines)
    }

    fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub fn disk(&self, machine: usize) -> PathBuf {
        let image = self.images.get(machine);
        image.map_or_else(|| self.data().join(machine.to_string()), |image| image.path().to_owned())
    }

    /// A log file. It is on no machine's disk, so it outlasts the machine.
    pub fn log(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.log"))
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        self.images.clear();
        if let Err(error) = std::fs::remove_dir_all(self.data()) {
            eprintln!("{} is left behind: {error}", self.data().display());
        }
    }
}
