//! One node and its data directory: restarts, crashes and damage.

mod crash_recovery;
mod damage_repair;
pub mod data_directories;
mod standalone;
