//! The commands and procedures in the documents, carried out as an operator would.

mod command_line;
mod examples;
mod local_cluster;
mod long_lived;
mod procedures;
mod release;
pub mod remedies;
mod claims;
mod obstacles;
mod recovery;
mod investigation;
pub mod settings;
mod rolling_update;
mod run_time;
mod systemd;
mod upgrade;
