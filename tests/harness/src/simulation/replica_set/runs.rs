//! Whole runs of a replica set: plain clients, faults or handovers, and checks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use holdfast_ids::{DatabaseId, SlotId};

use super::super::checkers::WHOLE_AFTER;
use super::super::conditions::Conditions;
use super::super::connection::Connection;
use super::super::faults::{Fault, plan};
use super::super::findings::Finding;
use super::super::nodes::SERVICE_PORT;
use super::super::operators::{args, ask};
use super::super::run::Simulation;
use super::super::scenario::Report;
use super::super::trace::note;
use super::consumers::{self, Consumers};
use super::counters::{self, Lengths};
use super::excuses::Excuses;
use super::jobs::{self, Jobs};
use super::keyless::{self, Versions};
use super::messages::{CHANNELS, Messages};
use super::plain_client::{Clients, PlainClient, Trouble};
use super::searches::Searches;
use super::transactions::{DATABASES, KEYS, Transactions, Writer, list_name};
use crate::client::Reply;
use crate::simulation::scripted::ScriptedScenario;

/// Number of rounds of faults in a run, on fast and on slow machines.
const ROUNDS: usize = 4;
const SLOW_ROUNDS: usize = 2;
/// Number of handovers in a scenario.
const HANDOVERS: usize = 6;
/// How long a client waits for a reply. It is longer than a failover, so that held requests are answered.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The same if sessions must survive elections. It is longer than two failovers.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(12);
/// The longest pause between two requests of a client: in a scenario, and in a longer run with random faults.
const SHORT_PAUSE: Duration = Duration::from_millis(20);
const LONG_PAUSE: Duration = Duration::from_millis(100);

/// The clients of a run, and what they have seen.
struct PlainLoad {
    clients: Rc<Clients>,
    transactions: Rc<Transactions>,
    jobs: Rc<Jobs>,
    consumers: Rc<Consumers>,
    messages: Rc<Messages>,
    versions: Rc<Versions>,
    searches: Rc<Searches>,
    /// The number of replies that clients knew in advance.
    known_replies: Rc<Cell<u64>>,
}

impl PlainLoad {
    /// Fails if a client has seen something that it must not see.
    fn check_replies(&self) -> Result<(), String> {
        let findings = self.clients.findings.borrow();
        if findings.is_empty() { Ok(()) } else { Err(findings[..findings.len().min(20)].join("\n")) }
    }
}

impl Simulation {
    /// Runs rounds of random faults on a replica set.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn random_faults_of_replica_set(&mut self) -> Result<Report, String> {
        let conditions = Conditions { history: 0, ..Conditions::pick(&mut self.rng) };
        self.begin_under(conditions)?;
        let load =
            self.start_plain_load(Trouble::Faults, LONG_PAUSE * if conditions.are_slow() { 4 } else { 1 });
        for number in 0..if conditions.are_slow() { SLOW_ROUNDS } else { ROUNDS } {
            let shards = self.shards();
            if shards.is_empty() {
                return Err("no member reports a master".into());
            }
            let round = plan(&mut self.rng, self.layout, &shards, (number == 0).then_some(self.seed));
            note(format_args!("ROUND {round:?}"));
            self.run_fault_round(&round)?;
            self.check_available()?;
            self.check_every_member_forwards_to_the_master()?;
            load.check_replies()?;
        }
        self.set_conditions(Conditions::default());
        self.check_plain_load(&load)?;
        Ok(Report { answered: load.transactions.committed(), simulated: self.elapsed(), conditions })
    }

    /// Plays a scenario of a replica set.
    pub(in super::super) fn play_on_replica_set(
        &mut self,
        scripted: ScriptedScenario,
    ) -> Result<String, String> {
        if scripted == ScriptedScenario::SetElections {
            // Otherwise a member may need a full copy, after which it lacks the notes of the last second.
            self.nodes.iter().for_each(|node| node.add_option("wal-retain-size", "32mb"));
        }
        self.begin();
        match scripted {
            ScriptedScenario::SetVocabulary => return self.converse_under_faults(),
            ScriptedScenario::SetFork => return self.fork_history(),
            ScriptedScenario::SetBacklog => return self.promote_with_backlog(),
            _ => {}
        }
        let trouble = match scripted {
            ScriptedScenario::SetHandovers | ScriptedScenario::SetHandoversWithWitness => Trouble::Handovers,
            ScriptedScenario::SetUpgrade => Trouble::Stops,
            ScriptedScenario::SetElections => Trouble::Elections,
            _ => Trouble::Faults,
        };
        if self.seed.is_multiple_of(2) {
            // Under these delays, the members learn of a change at very different times.
            let [sync, round_trip, pause] =
                [20, 30, 150].map(|most| Duration::from_millis(self.rng.u64(..most)));
            self.set_conditions(Conditions { sync, round_trip, pause, history: 0 });
        }
        let load = self.start_plain_load(trouble, SHORT_PAUSE);
        self.run_for_a_moment(300..600);
        match trouble {
            Trouble::Handovers => (0..HANDOVERS).try_for_each(|_| self.hand_over_to_a_replica())?,
            Trouble::Stops => (0..self.nodes.len()).try_for_each(|node| self.stop_and_start(node))?,
            Trouble::Elections => self.lose_masters_under_sessions(&load.clients.excuses)?,
            Trouble::Faults if scripted == ScriptedScenario::SetInterruptedLinks => self.interrupt_links()?,
            Trouble::Faults if scripted == ScriptedScenario::SetLostDisks => self.lose_disks()?,
            Trouble::Faults => self.lose_masters(&load.versions)?,
        }
        self.check_available()?;
        self.check_every_member_forwards_to_the_master()?;
        self.check_plain_load(&load)?;
        Ok(format!("{} transactions were answered", load.transactions.committed()))
    }

    /// The master, and the other members that have data.
    pub(super) fn master_and_replicas(&mut self) -> Result<(usize, Vec<usize>), String> {
        let (master, mut replicas) = self.shards().pop().ok_or("no member reports a master")?;
        replicas.retain(|node| !self.layout.is_witness(*node));
        Ok((master, replicas))
    }

    pub(super) fn hand_over_to_a_replica(&mut self) -> Result<(), String> {
        let (_, replicas) = self.master_and_replicas()?;
        let successor = self.rng.choice(replicas).ok_or("the master has no replica")?;
        note(format_args!("SCENARIO handover to n{successor}"));
        self.ask(successor, "CLUSTER FAILOVER")?;
        self.check_available()?;
        if self.master_and_replicas()?.0 != successor {
            return Err(format!("n{successor} is not the master after a handover"));
        }
        self.run_for_a_moment(0..700);
        Ok(())
    }

    /// One step of a rolling upgrade.
    fn stop_and_start(&mut self, node: usize) -> Result<(), String> {
        self.set_fault(&Fault::Stop(node), true);
        self.run_until(WHOLE_AFTER, |this| !this.nodes[node].is_up());
        if self.nodes[node].is_up() {
            return Err(format!("n{node} does not stop"));
        }
        self.run_for_a_moment(0..500);
        self.set_fault(&Fault::Stop(node), false);
        self.check_available()
    }

    fn interrupt_links(&mut self) -> Result<(), String> {
        let fault = Fault::IsolateFromNodes(self.master_and_replicas()?.0);
        self.set_fault(&fault, true);
        self.run_for_a_moment(100..300);
        self.set_fault(&fault, false);
        Ok(())
    }

    /// Cuts the master off from the other members while clients reach it. Then pauses its successor, and
    /// kills the next one.
    fn lose_masters(&mut self, versions: &Versions) -> Result<(), String> {
        let faults: [fn(usize) -> Fault; 3] =
            [Fault::IsolateFromNodes, Fault::Pause, |node| Fault::Kill(vec![node])];
        for fault in faults {
            let fault = fault(self.master_and_replicas()?.0);
            self.set_fault(&fault, true);
            self.run_for_a_moment(3000..4000);
            if matches!(fault, Fault::Pause(_)) {
                // The master is to wake to reads that were sent after its successor had acknowledged a write.
                let seen = versions.acknowledged.get();
                self.run_until(2 * TIMEOUT, |_| versions.acknowledged.get() > seen);
                self.run_for_a_moment(600..800);
            }
            self.set_fault(&fault, false);
            self.check_available()?;
            self.run_for_a_moment(300..600);
        }
        Ok(())
    }

    pub(in super::super) fn service_addresses(&self) -> Vec<SocketAddr> {
        self.addresses().into_iter().map(|address| SocketAddr::new(address.ip(), SERVICE_PORT)).collect()
    }

    /// Starts clients of every kind at every member.
    fn start_plain_load(&mut self, trouble: Trouble, pause: Duration) -> PlainLoad {
        let timeout = if trouble == Trouble::Elections { PATIENT_TIMEOUT } else { TIMEOUT };
        let clients = Rc::new(Clients {
            addresses: self.service_addresses(),
            trouble,
            timeout: timeout + 2 * self.conditions.sync,
            pause,
            is_over: Cell::new(false),
            running: Cell::new(0),
            findings: RefCell::default(),
            excuses: Excuses::new(self.trace.clone()),
        });
        let (transactions, jobs, consumers, messages, versions, searches, known_replies) = Default::default();
        let load =
            PlainLoad { clients, transactions, jobs, consumers, messages, versions, searches, known_replies };
        self.watched = KEYS.iter().map(|key| SlotId::from_key(key.as_bytes())).collect();
        let (mut rng, members) = (self.rng.fork(), self.nodes.len());
        let first = rng.usize(..members);
        let mut client =
            |role, number, database| PlainClient::new(&load.clients, role, number, database, rng.u64(..));
        for number in 0..2 * members {
            let writer = client("writer", number, DATABASES[number / 2 % DATABASES.len()]);
            self.start_client(number, Writer::run(writer, load.transactions.clone()));
        }
        for number in 0..members {
            self.start_client(
                number,
                load.jobs.clone().work(client("worker", number, jobs::DATABASE), false),
            );
            self.start_client(number, load.jobs.clone().work(client("idle", number, jobs::DATABASE), true));
            self.start_client(
                number,
                load.consumers.clone().consume(client("consumer", number, consumers::DATABASE)),
            );
            self.start_client(number, load.messages.clone().listen(client("subscriber", number, 0)));
        }
        if trouble == Trouble::Elections {
            for number in 0..3 * members {
                let lengths = if number < members { Lengths::Any } else { Lengths::Short };
                let counter = client("counter", number, counters::DATABASES[0]);
                self.start_client(number, counters::count(counter, lengths, load.known_replies.clone()));
            }
        } else {
            // These readers send requests while earlier ones are unanswered, which `Excuses` cannot judge.
            for number in 0..2 * members {
                let reader = client("reader", number, keyless::DATABASE);
                self.start_client(number, load.versions.clone().read(reader));
            }
            for number in 0..members {
                self.start_client(number, load.searches.clone().read(client("searcher", number, 0)));
            }
            self.start_client(1, load.versions.clone().write(client("versions", first + 1, 0)));
            self.start_client(2, load.searches.clone().write(client("documents", first + 2, 0)));
        }
        // These clients connect and disconnect all the time, also in the middle of a handover.
        let writer = client("brief-writer", first, 0).brief();
        self.start_client(0, Writer::run(writer, load.transactions.clone()));
        for number in 0..2 {
            let subscriber = client("brief-subscriber", number, 0).brief();
            self.start_client(number, load.messages.clone().listen(subscriber));
        }
        for channel in 0..CHANNELS.len() {
            let publisher = client("publisher", first + channel, 0);
            self.start_client(channel, load.messages.clone().publish(publisher, channel));
        }
        self.start_client(0, load.jobs.clone().produce(client("producer", first, jobs::DATABASE)));
        self.start_client(
            2,
            load.consumers.clone().produce(client("supplier", first + 2, consumers::DATABASE)),
        );
        load
    }

    /// Checks that a write through the service port of each member is answered in time.
    fn check_every_member_forwards_to_the_master(&mut self) -> Result<(), String> {
        let timeout = self.conditions.timeline(WHOLE_AFTER);
        for (node, address) in self.service_addresses().into_iter().enumerate() {
            let write = async move {
                while let Err(error) = ask(address, args("SET served x")).await {
                    note(format_args!("no write through n{node} yet: {error}"));
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            self.run_as_operator(timeout, write).ok_or_else(|| {
                format!("{}: the service port of n{node} does not forward to the master", Finding::WritesHang)
            })?;
        }
        Ok(())
    }

    /// Reads whole lists of a database at the master's own port.
    fn read_lists(
        &mut self,
        database: usize,
        keys: Vec<String>,
    ) -> Result<BTreeMap<String, Vec<String>>, String> {
        let master = self.master_and_replicas()?.0;
        let address = self.nodes[master].address();
        let read = async move {
            let mut connection = Connection::open(address, WHOLE_AFTER).await?;
            connection.call(&["SELECT", &database.to_string()]).await?;
            let mut lists = BTreeMap::new();
            for key in keys {
                match connection.call(&["LRANGE", &key, "0", "-1"]).await? {
                    Reply::Array(values) => lists.insert(key, values.iter().map(Reply::flat).collect()),
                    other => return Err(std::io::Error::other(other.to_string())),
                };
            }
            Ok(lists)
        };
        let lists = self.run_as_operator(WHOLE_AFTER, read).ok_or("the lists are not read in time")?;
        lists.map_err(|error| format!("the lists cannot be read at n{master}: {error}"))
    }

    /// Stops the clients, and compares what they saw with the data. Then compares the members.
    fn check_plain_load(&mut self, load: &PlainLoad) -> Result<(), String> {
        let trouble = load.clients.trouble;
        load.clients.is_over.set(true);
        self.run_until(WHOLE_AFTER, |_| load.clients.running.get() == 0);
        load.check_replies()?;
        if load.clients.running.get() > 0 {
            return Err("a client does not end".into());
        }
        let mut lists = BTreeMap::new();
        for database in DATABASES {
            let read = self.read_lists(database, KEYS.map(str::to_owned).into())?;
            lists.extend(read.into_iter().map(|(key, values)| (list_name(database, &key), values)));
        }
        let job_lists = self.read_lists(jobs::DATABASE, load.jobs.lists())?;
        let is_settled = |this: &Self| {
            let mut stores = this.nodes.iter().filter_map(|node| node.store());
            stores.all(|store| store.slots().counts_of(DatabaseId::IN_FLIGHT).0 == 0)
        };
        self.run_until(WHOLE_AFTER, |this| is_settled(this));
        let queues = self.read_lists(consumers::DATABASE, consumers::LISTS.map(str::to_owned).into())?;
        let verdicts = [
            (
                "transactions",
                load.transactions.judge(&lists, trouble).map(|()| load.transactions.committed()),
            ),
            ("jobs-handed-out", load.jobs.judge(&job_lists, &load.clients)),
            ("jobs-handed-out", load.consumers.judge(&queues, &load.clients)),
            ("messages-heard", load.messages.judge(trouble)),
        ];
        // On a slow network the faults of one run may interrupt every write of a version.
        self.coverage.add("keyless-reads", load.versions.checked.get());
        self.coverage.add("searches", load.searches.checked.get());
        self.coverage.add("known-replies", load.known_replies.get());
        load.clients.excuses.closed.borrow().values().for_each(|excuse| self.coverage.add(excuse.name(), 1));
        let mut failures = Vec::new();
        for (name, verdict) in verdicts {
            note(format_args!("CHECK {name}: {verdict:?}"));
            match verdict {
                Ok(0) => failures.push(format!("nothing to check: no {name}")),
                Ok(count) => self.coverage.add(name, count),
                Err(failure) => failures.push(failure),
            }
        }
        if !failures.is_empty() {
            return Err(failures.join("\n"));
        }
        self.check_one_master_at_a_time()?;
        self.check_witness()?;
        self.check_digests()?;
        self.check_full_replays()
    }

    fn check_witness(&self) -> Result<(), String> {
        let witnesses = self.nodes.iter().filter(|node| self.layout.is_witness(node.index));
        match witnesses.filter_map(|node| node.store()).map(|store| store.slots().key_count()).sum::<u64>() {
            0 => Ok(()),
            keys => Err(format!("{}: {keys} keys", Finding::WitnessHasData)),
        }
    }
}
