//! One node and its data directory: restarts, crashes and damage.

mod cold_data;
mod crash_recovery;
mod damage_repair;
mod data_directories;
mod defragmentation;
mod standalone;
mod unix_socket;
