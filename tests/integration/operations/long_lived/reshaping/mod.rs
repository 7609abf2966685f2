//! One data set is moved around by every task that changes the shape of a cluster, under a numbered writer
//! and a holder of locks. A fault hits each task while it runs. No acknowledged write may be lost, no token
//! may fall, and running the command again must finish the task.

mod clients;
mod site;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use holdfast_harness::cluster_view;
use holdfast_protocol::node_line::NodeLine;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::long_run::setting;
use holdfast_test_support::wait::wait_for;

use self::clients::{Clients, KEYS, element, list_name};
use self::site::{Layout, MACHINES, Site};
use super::pair::{printed, soon};
use crate::BINARY;
use crate::standby::support::Service;
use crate::tool::tool;

/// The page of the manual from which the commands for a change of the layout are read.
const LAYOUT_PAGE: &str = "change-layout";
/// A command may wait for a lost machine twice, for a minute each time.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Task {
    AddShard,
    Drain,
    /// Takes a drained shard back, if there is one, and gives one shard another weight.
    Rebalance,
    RemoveShard,
    /// Creates a replica set or a cluster, whichever the data are not in, and moves the data there.
    ChangeLayout,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    KillTool,
    /// A replica takes over from its master. The command must succeed without a second run.
    Handover,
    /// The nodes of one machine are killed and started again.
    CrashMachine,
    /// The nodes of one machine are killed, and come back with empty disks.
    DestroyMachine,
}

/// When the fault hits the command.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// The command has printed its plan, and begins to move slots.
    AfterPlan,
    After(Duration),
}

#[derive(Clone, Copy, Debug)]
struct Step(Task, Fault, Moment);

struct World {
    /// The site that takes the writes is the first one. There is a second one while the layout changes.
    sites: Vec<Site>,
    clients: Clients,
    root: PathBuf,
    rng: fastrand::Rng,
}

impl World {
    fn set_up(name: &str, seed: u64) -> Self {
        let root = crate::suite("reshaping").empty_directory(&format!("{name}-{seed}"));
        let site = Site::start(root.join("first"), Layout::Sharded);
        tool(&format!("cluster create {}", site.addresses().join(" "))).unwrap();
        // Tokens that follow the clock would rise even if a task forgot them, so put them a day ahead.
        let clients = Clients::start(site.ports());
        let ahead = clients.call(&["HF.LOCK", "first", "me", "PX", "60000"]).integer() + 86_400_000_000;
        soon("higher tokens", || {
            site.shards().iter().try_for_each(|shard| {
                tool(&format!("cli --node {} HF.ARCHIVE TOKENS {ahead}", shard[0].address())).map(drop)
            })
        });
        // A few large keys make the plans depend on the sizes of the slots.
        for number in 0..6 {
            clients.call(&["SETRANGE", &format!("large:{number}"), "1000000", "x"]);
        }
        site.wait_until_safe();
        Self { sites: vec![site], clients, root, rng: fastrand::Rng::with_seed(seed) }
    }

    /// Runs a command line until it ends or is killed, with the fault. Returns its output if it has
    /// succeeded.
    fn run_with_fault(&mut self, line: &str, fault: Fault, moment: Moment) -> Result<String, String> {
        let path = self.root.join("command.log");
        let file = std::fs::File::create(&path).unwrap();
        let mut command = Command::new(BINARY);
        command.args(line.split(' ')).stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        let mut running = KillOnDrop(command.spawn().unwrap());
        let screen = || std::fs::read_to_string(&path).unwrap();
        match moment {
            Moment::After(delay) => std::thread::sleep(delay),
            Moment::AfterPlan => wait_for("the plan", COMMAND_TIMEOUT, || {
                Some(screen())
                    .filter(|text| !text.contains("\nthen ") && running.0.try_wait().unwrap().is_none())
            }),
        }
        let is_inside = running.0.try_wait().unwrap().is_none();
        let machine = MACHINES[self.rng.usize(..MACHINES.len())];
        println!("  holdfast {line}: {fault:?} (machine {machine}), inside the command: {is_inside}");
        match fault {
            Fault::None => {}
            Fault::KillTool => running.0.kill().unwrap(),
            Fault::Handover => while !self.hand_over() && running.0.try_wait().unwrap().is_none() {},
            Fault::CrashMachine | Fault::DestroyMachine => {
                self.sites.iter_mut().for_each(|site| site.kill_machine(machine));
                if fault == Fault::DestroyMachine {
                    self.sites.iter().for_each(Site::replace_disks);
                }
                std::thread::sleep(Duration::from_millis(self.rng.u64(..2000)));
                self.sites.iter_mut().for_each(Site::start_stopped_nodes);
            }
        }
        let mut status = None;
        wait_for(line, COMMAND_TIMEOUT, || {
            status = running.0.try_wait().unwrap();
            status.is_none().then(screen)
        });
        screen().lines().filter(|line| line.starts_with("retrying")).for_each(|line| println!("    {line}"));
        if status.unwrap().success() { Ok(screen()) } else { Err(screen()) }
    }

    /// Asks every replica of the newest site to take over. Returns whether one has agreed.
    fn hand_over(&self) -> bool {
        std::thread::sleep(Duration::from_millis(5));
        let lines = self.sites.last().unwrap().lines();
        let agrees = |line: &&NodeLine| {
            let address = std::net::SocketAddr::from(([127, 0, 0, 1], line.port));
            cluster_view::ask(address, &["CLUSTER", "FAILOVER"]).is_ok_and(|reply| reply.is_ok())
        };
        lines.iter().filter(|line| line.master.is_some()).filter(agrees).count() > 0
    }

    /// Runs a command with the fault, and once more if the fault has ended it.
    fn run(&mut self, line: &str, fault: Fault, moment: Moment) {
        let Err(text) = self.run_with_fault(line, fault, moment) else { return };
        assert!(!matches!(fault, Fault::None | Fault::Handover), "{line}\n{text}");
        println!("    the first run ended with: {}", text.lines().last().unwrap_or_default());
        if fault == Fault::DestroyMachine {
            self.sites[0].wait_until_safe();
        }
        tool(line).unwrap_or_else(|again| panic!("{line}\nfirst run:\n{text}\nsecond run:\n{again}"));
    }

    /// Runs `holdfast cluster` with these words, at a member that is not in `leaving`.
    fn run_cluster(&mut self, words: &str, leaving: &[NodeLine], Step(_, fault, moment): Step) {
        let mut staying = self.sites[0].shards().concat();
        staying.retain(|line| leaving.iter().all(|other| other.id != line.id));
        let asked = self.rng.choice(staying).unwrap().address();
        self.run(&format!("cluster {words} --node {asked}"), fault, moment);
    }

    /// The shards that can leave without leaving fewer than two shards with slots, or an empty machine.
    fn spare_shards(&self) -> Vec<Vec<NodeLine>> {
        let site = &self.sites[0];
        let shards = site.shards();
        let is_spare = |shard: &&Vec<NodeLine>| {
            let others =
                || shards.iter().filter(|other| other[0].id != shard[0].id && !other[0].has("drained"));
            let stays = |port: u16| others().flatten().any(|line| line.port == port);
            let machines = site.members.iter().filter(|it| stays(it.node.port)).map(|it| it.machine);
            others().count() >= 2 && BTreeSet::from_iter(machines).len() == MACHINES.len()
        };
        shards.iter().filter(is_spare).cloned().collect()
    }

    fn is_possible(&self, task: Task) -> bool {
        match task {
            Task::ChangeLayout => true,
            _ if self.sites[0].layout == Layout::ReplicaSet => false,
            Task::AddShard => self.sites[0].shards().len() < 4,
            Task::Rebalance => true,
            Task::Drain | Task::RemoveShard => !self.spare_shards().is_empty(),
        }
    }

    /// The shard of the member at this address, with the master first.
    fn shard_at(&self, address: &str) -> Option<Vec<NodeLine>> {
        self.sites[0].shards().into_iter().find(|shard| shard.iter().any(|line| line.is_at(address)))
    }

    fn add_shard(&mut self, step: Step) {
        let first = self.rng.usize(..MACHINES.len());
        let new = self.sites[0].start_nodes(&[MACHINES[first], MACHINES[(first + 1) % MACHINES.len()]]);
        self.run_cluster(&format!("add {} --with-replica {}", new[0], new[1]), &[], step);
        self.sites[0].wait_until_safe();
        let shard = self.shard_at(&new[0]).unwrap();
        assert!(shard.len() == 2 && !shard[0].slots.is_empty(), "{shard:?}");
    }

    fn drain_or_remove(&mut self, step: Step) {
        let spare = self.spare_shards();
        let drained = spare.iter().find(|shard| shard[0].has("drained") && step.0 == Task::RemoveShard);
        let shard = drained.unwrap_or(&spare[self.rng.usize(..spare.len())]);
        let named = self.rng.choice(shard).unwrap().address();
        let verb = if step.0 == Task::Drain { "drain" } else { "remove --shard" };
        self.run_cluster(&format!("{verb} {named}"), shard, step);
        if step.0 == Task::RemoveShard {
            self.sites[0].members.retain(|member| shard.iter().all(|line| line.port != member.node.port));
        }
        self.sites[0].wait_until_safe();
        match self.shard_at(&named) {
            Some(now) => assert!(step.0 == Task::Drain && now[0].has("drained"), "{now:?}"),
            None => assert_eq!(step.0, Task::RemoveShard),
        }
    }

    fn rebalance(&mut self, step: Step) {
        let named = self.rng.choice(self.sites[0].shards().concat()).unwrap().address();
        tool(&format!("cluster drain --undo {named} --node {named}")).unwrap();
        let words = format!("rebalance --weight {named}={}", self.rng.u8(1..4));
        self.run_cluster(&words, &[], step);
    }

    fn change_layout(&mut self, Step(_, fault, moment): Step) {
        let layout =
            if self.sites[0].layout == Layout::Sharded { Layout::ReplicaSet } else { Layout::Sharded };
        self.sites.push(Site::start(self.root.join(format!("site-{}", self.rng.u32(..))), layout));
        let [old, new] = [0, 1].map(|site| self.sites[site].addresses().join(","));
        // A cluster that is being created has no second copy yet, so none of its disks may be lost.
        let survivable = if fault == Fault::DestroyMachine { Fault::CrashMachine } else { fault };
        self.run(&format!("cluster create {}", new.replace(',', " ")), survivable, moment);
        self.sites.iter().for_each(Site::wait_until_safe);
        let from_page = |part| {
            let line =
                printed(LAYOUT_PAGE, part).replace("10.0.0.1:7000", &old).replace("10.0.1.1:7000", &new);
            line.trim_start_matches("holdfast ").to_owned()
        };
        let follow = || {
            let mut command = Command::new(BINARY);
            command.args(from_page("standby follow").split(' '));
            Service::start(command)
        };
        let mut service = follow();
        service.wait_until_caught_up(&new);
        self.clients.use_ports(self.sites.iter().flat_map(Site::ports).collect());
        // The test's machine may be too busy for the default pause.
        let switch = from_page("standby switch") + " --max-pause 10s";
        if self.run_with_fault(&switch, fault, moment).is_err() {
            if fault == Fault::KillTool {
                drop(service);
                service = follow();
            }
            soon("the switch", || match tool(&switch) {
                Err(text) if !text.contains("It takes writes since") => Err(text + &service.screen()),
                _ => Ok(()),
            });
        }
        // The old site is a standby now, and would answer the check's reads with older data.
        self.clients.use_ports(self.sites[1].ports());
        self.clients.check();
        drop(service);
        self.sites.remove(0);
        soon("the end of the pair", || tool(&(from_page("standby end") + " --yes")));
    }

    /// Checks that `wal history` shows these acknowledged numbers of a list, in their order.
    fn check_history(&self, key: usize, numbers: &[u64]) {
        let directories = self.sites[0].members.iter().map(|it| it.node.directory().display().to_string());
        let line = format!(
            "wal history {} {} --limit 100000",
            list_name(key),
            Vec::from_iter(directories).join(" ")
        );
        let history = tool(&line).unwrap();
        let mut rest = history.as_str();
        for number in numbers {
            let after = rest.split_once(&element(*number));
            rest =
                after.unwrap_or_else(|| panic!("{line} lacks {number}, or shows it too early:\n{history}")).1;
        }
    }

    fn take(&mut self, step: Step) {
        println!("{}: {step:?}", self.root.display());
        let key = self.rng.usize(..KEYS);
        let mut in_logs_from = self.clients.acknowledged(key).len();
        match step.0 {
            Task::AddShard => self.add_shard(step),
            Task::Drain | Task::RemoveShard => self.drain_or_remove(step),
            Task::Rebalance => self.rebalance(step),
            Task::ChangeLayout => self.change_layout(step),
        }
        // The logs of the nodes that have left are gone, with the earlier writes.
        if matches!(step.0, Task::RemoveShard | Task::ChangeLayout) {
            in_logs_from = self.clients.acknowledged(key).len();
        }
        self.clients.use_ports(self.sites[0].ports());
        self.sites[0].wait_until_safe();
        let refilled =
            self.sites[0].lines().into_iter().find(|line| line.has("drained") && !line.slots.is_empty());
        assert!(refilled.is_none(), "{refilled:?}");
        self.clients.check();
        self.check_history(key, &self.clients.acknowledged(key)[in_logs_from..]);
    }

    /// Only a test that fails keeps its nodes' directories.
    fn end(self) {
        drop(self.sites);
        std::fs::remove_dir_all(self.root).unwrap();
    }
}

#[test]
fn timed_a_cluster_grows_shrinks_and_becomes_a_replica_set_and_a_cluster_again() {
    let at_once = Moment::After(Duration::ZERO);
    let mut world = World::set_up("fixed", 1);
    world.take(Step(Task::AddShard, Fault::Handover, Moment::AfterPlan));
    world.take(Step(Task::Drain, Fault::KillTool, Moment::AfterPlan));
    world.take(Step(Task::RemoveShard, Fault::DestroyMachine, at_once));
    world.take(Step(Task::ChangeLayout, Fault::None, at_once));
    world.take(Step(Task::ChangeLayout, Fault::None, at_once));
    world.end();
}

/// `HOLDFAST_TEST_SEED` and `HOLDFAST_TEST_ROUNDS` choose the tasks and their number.
#[test]
#[ignore = "third tier: .ci/stress reshaping"]
fn timed_random_tasks_with_a_fault_in_each() {
    use Task::{AddShard, ChangeLayout, Drain, Rebalance, RemoveShard};
    let seed = setting("HOLDFAST_TEST_SEED").unwrap_or_else(|| fastrand::u64(..1_000_000));
    let mut world = World::set_up("random", seed);
    for _ in 0..setting("HOLDFAST_TEST_ROUNDS").unwrap_or(100) {
        let mut tasks =
            vec![AddShard, AddShard, Drain, Drain, Rebalance, RemoveShard, RemoveShard, ChangeLayout];
        tasks.retain(|task| world.is_possible(*task));
        let task = world.rng.choice(tasks).unwrap();
        let faults = [Fault::KillTool, Fault::Handover, Fault::CrashMachine, Fault::DestroyMachine];
        let fault = *faults.get(world.rng.usize(..5)).unwrap_or(&Fault::DestroyMachine);
        // Commands take between a tenth of a second and several seconds, so short delays are more likely.
        let longest_ms = world.rng.choice([100, 400, 1500]).unwrap();
        let moment = Moment::After(Duration::from_millis(world.rng.u64(..longest_ms)));
        world.take(Step(task, fault, moment));
    }
    world.end();
}
