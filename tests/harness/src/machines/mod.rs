//! Machines for tests. Each is a Debian with a real systemd as its PID 1, a network namespace and a disk that
//! can lose its power. All are on one network with the test. Needs root, systemd-nspawn and debootstrap.
//!
//! The machines boot with `systemd-nspawn --boot --register=no --keep-unit`, which needs neither machined nor
//! a systemd outside. This also works where PID 1 is not systemd and cgroup v1 and v2 are mounted side by
//! side: each machine is first put into a cgroup of its own, where its systemd finds cgroup v2. `unshare` and
//! a chroot would also work, but nspawn also gives each boot a boot id of its own, by which a node notices
//! that its machine was restarted.

/// The cgroup that a machine runs in.
mod cgroup;
/// The Debian file system that all machines are copies of.
pub mod debian;
/// Reads the shell blocks of a documentation page, so that tests can run them.
pub mod procedure;
/// The network between the machines.
pub mod lan;
/// One machine.
pub mod machine;
/// Three machines with holdfast installed.
pub mod testbed;
