//! One machine: a copy of the Debian file system, a data disk, an address, a power switch.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::cgroup::Cgroup;
use crate::loop_device::Disk;
use crate::program::run;

/// Size of the disk for /var/lib/holdfast. Its file is sparse.
const DISK_BYTES: u64 = 3 << 30;
/// How long a boot, a shutdown, or a command inside the machine may take.
const TIMEOUT: Duration = Duration::from_secs(120);

/// What a machine is made of.
pub struct Parts<'a> {
    /// Its host name.
    pub name: &'a str,
    /// The Debian file system that the machine is a copy of.
    pub debian: &'a Path,
    /// A directory for the machine's own files.
    pub directory: &'a Path,
    /// The path of its network namespace.
    pub network: &'a str,
}

/// A machine, switched on or off.
pub struct Machine {
    name: String,
    unique_name: String,
    network: String,
    directory: PathBuf,
    cgroup: Cgroup,
    disk: Option<Disk>,
    running: Option<Running>,
}

struct Running {
    nspawn: Child,
    leader: u32,
}

impl Machine {
    /// Creates a machine, switched off.
    ///
    /// # Errors
    /// When its file systems or its cgroup cannot be made.
    pub fn create(parts: &Parts<'_>) -> anyhow::Result<Self> {
        let unique_name = format!("hf{}{}", std::process::id(), parts.name);
        for name in ["upper", "work", "root", "data"] {
            fs::create_dir_all(parts.directory.join(name))?;
        }
        let of = |name: &str| parts.directory.join(name).display().to_string();
        let layers =
            format!("lowerdir={},upperdir={},workdir={}", parts.debian.display(), of("upper"), of("work"));
        run("mount", &["-t", "overlay", "overlay", "-o", &layers, &of("root")])?;
        let machine = Self {
            name: parts.name.to_owned(),
            network: parts.network.to_owned(),
            directory: parts.directory.to_owned(),
            cgroup: Cgroup::create(&unique_name)?,
            unique_name,
            disk: None,
            running: None,
        };
        Disk::format(&machine.disk_file(), DISK_BYTES)?;
        let id: String = (0..32).map(|_| char::from_digit(fastrand::u32(..16), 16).unwrap_or('0')).collect();
        fs::write(machine.root().join("etc/machine-id"), format!("{id}\n"))?;
        fs::write(machine.root().join("etc/hostname"), format!("{}\n", machine.name))?;
        Ok(machine)
    }

    /// Its host name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its root directory, as seen from outside.
    pub fn root(&self) -> PathBuf {
        self.directory.join("root")
    }

    fn disk_file(&self) -> PathBuf {
        self.directory.join("disk")
    }

    /// Whether the machine is switched on.
    pub fn is_on(&self) -> bool {
        self.running.is_some()
    }

    /// Switches the machine on, and waits until its systemd has reached `sysinit.target`. Services may still
    /// be starting then.
    ///
    /// # Errors
    /// When it does not boot.
    pub fn power_on(&mut self) -> anyhow::Result<()> {
        let disk = Disk::plug_in(&self.disk_file())?;
        let console = File::options().create(true).append(true).open(self.directory.join("console.log"))?;
        let root = self.root().display().to_string();
        let mounted = self.directory.join("data");
        let data = format!("--bind={}:/var/lib/holdfast", mounted.display());
        let nspawn = [
            "systemd-nspawn --boot --quiet --register=no --keep-unit --console=pipe --link-journal=no",
            "--resolv-conf=off --timezone=off --settings=no",
            &format!("--directory={root} --machine={} --hostname={}", self.unique_name, self.name),
            &format!("--network-namespace-path={} {data}", self.network),
        ];
        // Only the machine's own mount namespace gets the disk. A copy of the mount in another machine's
        // namespace would keep the file system in use, and a file that is mounted twice gets corrupted.
        let (enter, mount) = (self.cgroup.entry(), disk.mount_command(&mounted));
        let script = format!("set -e; {enter}{mount}; exec {}", nspawn.join(" "));
        // When the thread that started this process ends, even by a panic, the process and its machine are
        // killed.
        let child = Command::new("setpriv")
            .args([
                "--pdeathsig",
                "KILL",
                "unshare",
                "--mount",
                "--propagation",
                "private",
                "sh",
                "-c",
                &script,
            ])
            .env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1")
            .stdin(Stdio::null())
            .stdout(console.try_clone()?)
            .stderr(console)
            .spawn()
            .context("start systemd-nspawn")?;
        self.disk = Some(disk);
        self.running = Some(Running { nspawn: child, leader: 0 });
        self.wait_until_booted()
    }

    fn wait_until_booted(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let running = self.running.as_mut().context("the machine is on")?;
            if let Some(status) = running.nspawn.try_wait()? {
                bail!("systemd-nspawn of {} ended with {status}: {}", self.name, self.console());
            }
            let pid = running.nspawn.id();
            let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
            if let Some(leader) = children.split_whitespace().next().and_then(|word| word.parse().ok()) {
                running.leader = leader;
                // Do not wait for the services: a node is ready when it serves, and that may need the other
                // machines.
                if self.inside("test -S /run/systemd/private && systemctl is-active sysinit.target").is_ok() {
                    return Ok(());
                }
            }
            if Instant::now() > deadline {
                bail!("{} does not boot: {}", self.name, self.console());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn console(&self) -> String {
        fs::read_to_string(self.directory.join("console.log")).unwrap_or_default()
    }

    /// Runs a shell script inside the machine, as root in /root, and returns what it printed.
    ///
    /// # Errors
    /// When it fails.
    pub fn inside(&self, script: &str) -> anyhow::Result<String> {
        self.inside_with(script, "")
    }

    /// As [`Self::inside`], with this text on the script's standard input.
    ///
    /// # Errors
    /// When it fails.
    pub fn inside_with(&self, script: &str, input: &str) -> anyhow::Result<String> {
        let Output { status, stdout, stderr } = self.output_inside(script, input)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if !status.success() {
            bail!("on {}: {script}: {status}\n{}\n{}", self.name, text(&stdout), text(&stderr));
        }
        Ok(text(&stdout))
    }

    fn output_inside(&self, script: &str, input: &str) -> anyhow::Result<Output> {
        let leader = self.running.as_ref().context("the machine is off")?.leader.to_string();
        let seconds = TIMEOUT.as_secs().to_string();
        let mut child = Command::new("timeout")
            .args([seconds.as_str(), "nsenter", "--target", &leader, "--all", "/bin/sh", "-c"])
            .arg(format!("cd /root && {script}"))
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("SYSTEMD_PAGER", "")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("start nsenter")?;
        let mut stdin = child.stdin.take().context("a pipe")?;
        // A script that reads nothing may end before all input is written.
        if let Err(error) = stdin.write_all(input.as_bytes())
            && error.kind() != std::io::ErrorKind::BrokenPipe
        {
            return Err(error.into());
        }
        drop(stdin);
        Ok(child.wait_with_output()?)
    }

    /// Cuts the power: all processes stop at once, and the data disk keeps only what was synced.
    ///
    /// # Errors
    /// When the machine cannot be frozen or killed, or its disk cannot be copied.
    pub fn cut_power(&mut self) -> anyhow::Result<()> {
        self.cgroup.freeze()?;
        let left = self.directory.join("disk-after-power-cut");
        self.disk.as_ref().context("the machine is on")?.copy_to(&left)?;
        self.switch_off()?;
        fs::rename(&left, self.disk_file())?;
        Ok(())
    }

    /// Shuts the machine down with `systemctl poweroff`, which stops all services first.
    ///
    /// # Errors
    /// When that takes longer than two minutes.
    pub fn shut_down(&mut self) -> anyhow::Result<()> {
        self.inside("systemctl poweroff")?;
        let deadline = Instant::now() + TIMEOUT;
        while self.running.as_mut().context("the machine is on")?.nspawn.try_wait()?.is_none() {
            if Instant::now() > deadline {
                bail!("{} does not shut down: {}", self.name, self.console());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.switch_off()
    }

    fn switch_off(&mut self) -> anyhow::Result<()> {
        self.cgroup.kill()?;
        if let Some(mut running) = self.running.take() {
            running.nspawn.wait()?;
        }
        self.disk.take().map_or(Ok(()), |disk| disk.unplug())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.is_on()
            && let Err(error) = self.switch_off()
        {
            eprintln!("{} cannot be switched off: {error:#}", self.name);
        }
        let root = self.root().display().to_string();
        if let Err(error) = run("umount", &[&root]) {
            eprintln!("{error:#}");
        }
        let propagated = Path::new("/run/systemd/nspawn/propagate").join(&self.unique_name);
        // nspawn leaves this directory behind when it is killed.
        if propagated.exists()
            && let Err(error) = fs::remove_dir(&propagated)
        {
            eprintln!("{}: {error}", propagated.display());
        }
    }
}
