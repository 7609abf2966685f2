//! One Sentinel client's state, and its commands.

use std::sync::Arc;

use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::glob;
use holdfast_protocol::resp::{Arguments, Protocol, ReplyWriter};
use holdfast_replication::Handle;
use tokio::sync::watch;

use super::replies::Replies;
use super::topology::{Event, Standing, Topology};
use crate::acl::{Subject, hash_of};
use crate::admin::connection::{Hello, check_name};
use crate::client::audit::AuditedCommand;
use crate::client::pubsub::SubscriptionKind::{self, Channel, Pattern};
use crate::client::session::{Proof, Session, Subscriptions};
use crate::cluster::handover;
use crate::cluster::route::route_of_set;
use crate::node::Node;
use crate::node::permission::{self, Place};
use crate::platform;

/// How long a query waits for an election to end, ms. A reply without a master makes applications fail.
const ELECTION_WAIT_MS: u64 = 2000;
/// Interval between two checks of the lease.
const LEASE_CHECK_PERIOD_MS: u64 = 10;
/// Maximum number of subscriptions per client. Redis's Sentinel has fewer channels than this.
const SUBSCRIPTIONS_MAX: usize = 64;
/// The longest name of a channel, a pattern or a client.
const NAME_BYTES_MAX: usize = 128;

const HELP: [&str; 8] = [
    "SENTINEL answers from the registry of this replica set. Its subcommands:",
    "GET-MASTER-ADDR-BY-NAME <name>: the host and port that forward to the master",
    "MASTER <name>, MASTERS: the master's state",
    "REPLICAS <name>, SLAVES <name>: the replicas; with <name>-replicas, listed with the ports at which they serve reads",
    "SENTINELS <name>: the other members that answer as Sentinels",
    "CKQUORUM <name>: whether enough voters answer for an election",
    "FAILOVER <name>: hands the master's role over to a replica",
    "MYID: this member's id",
];

/// What happens to the connection after a command.
#[derive(PartialEq, Eq)]
pub enum After {
    /// The connection stays open.
    Continue,
    /// The connection is closed after the reply, if any, is sent.
    Close,
}

/// A user's name, if one was given, and a password.
type Credentials = (Option<Vec<u8>>, Vec<u8>);

/// A client of `sentinel-port`.
pub struct Client {
    node: Arc<Node>,
    cluster: Handle,
    topology: watch::Receiver<Arc<Topology>>,
    /// The client's user and protocol.
    pub session: Session,
    /// Credentials from an AUTH that needed no check. They are checked when a command needs a login.
    unchecked: Option<Credentials>,
    /// The password or certificate of the client's login.
    proof: Proof,
    /// Kept outside the session, because a user's channel permissions do not apply to Sentinel events.
    subscriptions: Subscriptions,
    /// The client has asked for the replica set by the name `<name>-replicas`, because it wants to read from
    /// replicas; see [`Topology::for_readers`].
    is_reader: bool,
}

fn check_length(name: &[u8]) -> CommandResult {
    if name.len() <= NAME_BYTES_MAX {
        Ok(())
    } else {
        Err(CommandError::text(format!(
            "ERR a name on sentinel-port may have at most {NAME_BYTES_MAX} bytes"
        )))
    }
}

impl Client {
    /// A client that has just connected.
    pub fn new(
        node: Arc<Node>,
        cluster: Handle,
        topology: watch::Receiver<Arc<Topology>>,
        session: Session,
    ) -> Self {
        let proof = if session.login.is_authenticated && !session.login.user.is_open() {
            Proof::Certificate
        } else {
            Proof::Password(Arc::default())
        };
        Self {
            node,
            cluster,
            topology,
            session,
            unchecked: None,
            proof,
            subscriptions: Subscriptions::default(),
            is_reader: false,
        }
    }

    /// Whether the client must log in before it may send queries.
    pub fn lacks_login(&self) -> bool {
        self.node.config.snapshot().sentinel_auth && !self.session.login.is_authenticated
    }

    /// Whether the client has any subscription.
    pub fn is_subscribed(&self) -> bool {
        self.subscriptions.count() > 0
    }

    /// Runs a request.
    ///
    /// # Errors
    /// The error reply. Nothing else was written then.
    pub async fn run(
        &mut self,
        arguments: Arguments<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> CommandResult<After> {
        if !permission::follow_users(&self.node, &mut self.session, platform::monotonic_ns()) {
            return Ok(After::Close);
        }
        let name = arguments[0].to_ascii_lowercase();
        let unknown = CommandError::unknown_command(arguments);
        if unknown.closes_connection() {
            return Err(unknown);
        }
        if self.node.config.snapshot().sentinel_auth && !matches!(&*name, b"auth" | b"hello" | b"quit") {
            self.demand_login()?;
        }
        let only_listens = self.is_subscribed() && !reply.is_resp3();
        match (&*name, &arguments[1..]) {
            (b"quit", _) => {
                reply.ok();
                return Ok(After::Close);
            }
            (b"subscribe", names @ [_, ..]) => self.subscribe(Channel, &name, names, reply)?,
            (b"psubscribe", names @ [_, ..]) => self.subscribe(Pattern, &name, names, reply)?,
            (b"unsubscribe", names) => self.unsubscribe(Channel, &name, names, reply),
            (b"punsubscribe", names) => self.unsubscribe(Pattern, &name, names, reply),
            (b"ping", message @ ([] | [_])) if only_listens => {
                reply.array(2);
                reply.bulk(b"pong");
                reply.bulk(message.first().copied().unwrap_or_default());
            }
            _ if only_listens => {
                return Err(CommandError::text(
                    "ERR a subscriber with RESP2 may only subscribe, unsubscribe, PING and QUIT",
                ));
            }
            (b"ping", []) => reply.simple("PONG"),
            (b"ping", [message]) => reply.bulk(message),
            (b"auth", [user @ .., password]) if user.len() <= 1 => {
                self.auth(user.first().copied(), password)?;
                reply.ok();
            }
            (b"hello", _) => self.hello(arguments, reply)?,
            (b"client", [_, ..]) => self.client(arguments, reply)?,
            (b"role", []) => {
                reply.array(2);
                reply.bulk(b"sentinel");
                reply.array(1);
                reply.bulk(self.topology.borrow().name.as_bytes());
            }
            (b"info", sections) => self.info(sections, reply),
            (b"sentinel", [_, ..]) => return self.sentinel(arguments, reply).await,
            (b"subscribe" | b"psubscribe" | b"ping" | b"auth" | b"client" | b"role" | b"sentinel", _) => {
                return Err(CommandError::wrong_arity(arguments));
            }
            _ => return Err(unknown),
        }
        Ok(After::Continue)
    }

    /// Stores the credentials. They are checked at once only with `sentinel-auth`, because some applications
    /// always send a password, possibly that of their former Sentinels.
    fn auth(&mut self, user: Option<&[u8]>, password: &[u8]) -> CommandResult {
        self.unchecked = Some((user.map(<[u8]>::to_vec), password.to_vec()));
        if self.node.config.snapshot().sentinel_auth { self.demand_login() } else { Ok(()) }
    }

    fn demand_login(&mut self) -> CommandResult {
        if let Some((user, password)) = self.unchecked.take() {
            permission::log_in(&self.node, &mut self.session, user.as_deref(), &password)?;
            self.proof = Proof::Password(hash_of(&password).into());
        }
        if self.session.login.is_authenticated { Ok(()) } else { Err(CommandError::NoAuth) }
    }

    fn hello(&mut self, arguments: Arguments<'_>, reply: &mut ReplyWriter<'_>) -> CommandResult {
        let Hello { protocol, login, name } = Hello::parse(arguments, self.session.protocol)?;
        name.map(check_length).transpose()?;
        if let Some((user, password)) = login {
            self.auth(Some(user), password)?;
        }
        if self.lacks_login() {
            self.demand_login()?;
        }
        if let Some(name) = name {
            self.session.set_name(name);
        }
        self.session.set_protocol(protocol);
        reply.set_protocol(protocol);
        reply.map(6);
        for word in ["server", "redis", "version", &self.node.config.snapshot().announced_version, "proto"] {
            reply.bulk(word.as_bytes());
        }
        reply.integer(if protocol == Protocol::Resp3 { 3 } else { 2 });
        reply.bulk(b"id");
        reply.integer(self.session.info.id as i64);
        for word in ["mode", "sentinel", "modules"] {
            reply.bulk(word.as_bytes());
        }
        reply.array(0);
        Ok(())
    }

    fn client(&mut self, arguments: Arguments<'_>, reply: &mut ReplyWriter<'_>) -> CommandResult {
        match (&*arguments[1].to_ascii_lowercase(), &arguments[2..]) {
            (b"id", []) => reply.integer(self.session.info.id as i64),
            (b"getname", []) => {
                let name = self.session.info.name.get();
                reply.bulk_or_null(Some(&name[..]).filter(|name| !name.is_empty()));
            }
            (b"setname", [name]) => {
                check_length(name).and(check_name(name))?;
                self.session.set_name(name);
                reply.ok();
            }
            // Accepted and ignored: no CLIENT LIST shows these clients.
            (b"setinfo", [_, _]) => reply.ok(),
            _ => {
                return Err(CommandError::text(
                    "ERR unknown subcommand: sentinel-port has CLIENT ID, GETNAME, SETNAME and SETINFO",
                ));
            }
        }
        Ok(())
    }

    fn replies<'t>(&self, topology: &'t Topology) -> Option<Replies<'t>> {
        Replies::of(topology, self.session.info.local_address.ip().to_string())
    }

    fn info(&self, sections: Arguments<'_>, reply: &mut ReplyWriter<'_>) {
        let (config, topology) = (self.node.config.snapshot(), self.topology.borrow().clone());
        let server = format!(
            "# Server\r\nredis_version:{}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{}\r\nmember_port:{}\r\n",
            config.announced_version,
            self.cluster.view().routes.me,
            config.sentinel_port,
            config.port_beside_service()
        );
        let master = self.replies(&topology).map(|replies| replies.info_line());
        let sentinel = format!(
            "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n{}",
            u8::from(master.is_some()),
            master.unwrap_or_default()
        );
        let is_asked = |name: &str| sections.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all = sections.is_empty() || ["all", "default", "everything"].into_iter().any(is_asked);
        let all = [("server", server), ("sentinel", sentinel)].into_iter();
        let shown: Vec<_> =
            all.filter(|(name, _)| wants_all || is_asked(name)).map(|(_, text)| text).collect();
        reply.verbatim(b"txt", shown.join("\r\n").as_bytes());
    }

    async fn sentinel(
        &mut self,
        arguments: Arguments<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> CommandResult<After> {
        let subcommand = arguments[1].to_ascii_lowercase();
        let name = match (&*subcommand, &arguments[2..]) {
            (b"help", []) => {
                reply.array(HELP.len());
                HELP.iter().for_each(|line| reply.simple(line));
                return Ok(After::Continue);
            }
            (b"myid", []) => {
                reply.bulk(self.cluster.view().routes.me.to_string().as_bytes());
                return Ok(After::Continue);
            }
            (b"masters", []) => None,
            (
                b"get-master-addr-by-name"
                | b"master"
                | b"replicas"
                | b"slaves"
                | b"sentinels"
                | b"ckquorum"
                | b"failover",
                [name],
            ) => Some(*name),
            _ => return Err(CommandError::subcommand_syntax(arguments)),
        };
        let settled = async {
            while self.topology.wait_for(|topology| !topology.is_changing()).await.is_ok()
                && self.names_itself_without_lease()
            {
                platform::sleep_ms(LEASE_CHECK_PERIOD_MS).await;
            }
        };
        platform::within_ms(ELECTION_WAIT_MS, settled).await;
        let topology = self.topology.borrow().clone();
        if topology.standing != Standing::Current || self.names_itself_without_lease() {
            // Close, so that the client asks another member.
            return Ok(After::Close);
        }
        let for_readers = topology.for_readers();
        self.is_reader |= name == Some(for_readers.name.as_bytes());
        let named = [&*topology, &for_readers]
            .into_iter()
            .find(|topology| name.is_none_or(|name| name == topology.name.as_bytes()));
        match (&*subcommand, named.and_then(|named| self.replies(named))) {
            (b"get-master-addr-by-name", Some(replies)) => replies.address(reply),
            (b"get-master-addr-by-name", None) => reply.null_array(),
            (b"masters", replies) => {
                // redis-py looks for the readers' name in this list when no replica is left. Tools and
                // monitors never use that name, so they see one master.
                let replies = Vec::from_iter(
                    replies.into_iter().chain(self.replies(&for_readers).filter(|_| self.is_reader)),
                );
                reply.array(replies.len());
                replies.iter().for_each(|replies| replies.master(reply));
            }
            // Do not change this text, because clients match it.
            (_, None) => return Err(CommandError::text("ERR No such master with that name")),
            (b"master", Some(replies)) => replies.master(reply),
            (b"replicas" | b"slaves", Some(replies)) => replies.replicas(reply),
            (b"sentinels", Some(replies)) => replies.sentinels(reply),
            (b"ckquorum", Some(replies)) => replies.quorum(reply),
            (_, Some(_)) => {
                self.fail_over(arguments).await?;
                reply.ok();
            }
        }
        Ok(After::Continue)
    }

    /// Whether this member may have been replaced as master without knowing it. Right after the process was
    /// paused, the topology is still the old one.
    fn names_itself_without_lease(&self) -> bool {
        let (topology, me) = (self.topology.borrow(), self.node.store.node_id());
        topology.master.as_ref().is_some_and(|master| master.id == me && !master.is_down)
            && !self.cluster.has_lease()
    }

    /// SENTINEL FAILOVER needs permission to run FAILOVER, whatever `sentinel-auth` says.
    async fn fail_over(&mut self, arguments: Arguments<'_>) -> CommandResult {
        self.demand_login()?;
        // The users may have changed while the request waited for an election. CLIENT KILL cannot reach this
        // client, so check here whether its user was disabled or has another password.
        if !permission::follow_users(&self.node, &mut self.session, platform::monotonic_ns())
            || !self.proof.fits(&self.session.login.user)
        {
            return Err(CommandError::NoAuth);
        }
        let id = CommandId::Failover;
        let subject =
            Subject { id, spec: id.spec(), args: &arguments[1..2], database: DatabaseId::default() };
        permission::check(&self.node, &self.session, &subject, Place::Request)?;
        let audited = AuditedCommand::new(id.spec(), arguments, &self.session.info);
        audited.log_begun();
        let successor = handover::Successor::Best(self.node.own_indexes());
        let outcome = handover::hand_over(&self.cluster, successor, None).await;
        match &outcome {
            Ok(()) => audited.log_done(),
            Err(error) => audited.log_error(&error.to_string()),
        }
        outcome.map_err(|error| CommandError::text(error.for_sentinel()))?;
        // Wait for the new topology, so that the client's next query finds the new master.
        let epoch = route_of_set(&self.cluster.view().routes).map_or(0, |route| route.epoch.0);
        platform::within_ms(ELECTION_WAIT_MS, self.topology.wait_for(|topology| topology.epoch >= epoch))
            .await;
        Ok(())
    }

    fn subscribe(
        &mut self,
        kind: SubscriptionKind,
        word: &[u8],
        names: Arguments<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> CommandResult {
        names.iter().copied().try_for_each(check_length)?;
        let added = names.iter().filter(|name| !self.subscriptions.of(kind).contains(**name)).count();
        if self.subscriptions.count() + added > SUBSCRIPTIONS_MAX {
            return Err(CommandError::text(format!(
                "ERR a client of sentinel-port may have at most {SUBSCRIPTIONS_MAX} subscriptions: use PSUBSCRIBE *"
            )));
        }
        for name in names {
            self.subscriptions.add(kind, name);
            self.confirm(word, Some(name), reply);
        }
        Ok(())
    }

    fn unsubscribe(
        &mut self,
        kind: SubscriptionKind,
        word: &[u8],
        names: Arguments<'_>,
        reply: &mut ReplyWriter<'_>,
    ) {
        let names: Vec<Box<[u8]>> = match names {
            [] => self.subscriptions.of(kind).iter().cloned().collect(),
            names => names.iter().map(|&name| name.into()).collect(),
        };
        if names.is_empty() {
            self.confirm(word, None, reply);
        }
        for name in &names {
            self.subscriptions.remove(kind, name);
            self.confirm(word, Some(name), reply);
        }
    }

    fn confirm(&self, word: &[u8], name: Option<&[u8]>, reply: &mut ReplyWriter<'_>) {
        reply.push(3);
        reply.bulk(word);
        reply.bulk_or_null(name);
        reply.count(self.subscriptions.count());
    }

    /// Writes the events that the client has subscribed to. The connection of a subscriber that has lost its
    /// login is closed.
    pub fn tell(&mut self, events: impl FnOnce() -> Vec<Event>, reply: &mut ReplyWriter<'_>) -> After {
        if !self.is_subscribed() {
            return After::Continue;
        }
        if !self.session.follow_users(&self.node.users) || self.lacks_login() {
            return After::Close;
        }
        let mut push = |args: &[&[u8]]| {
            reply.push(args.len());
            args.iter().for_each(|word| reply.bulk(word));
        };
        for (channel, text) in events() {
            let channel = channel.as_bytes();
            let text = text.as_bytes();
            if self.subscriptions.of(Channel).contains(channel) {
                push(&[b"message", channel, text]);
            }
            for pattern in
                self.subscriptions.of(Pattern).iter().filter(|pattern| glob::matches(pattern, channel))
            {
                push(&[b"pmessage", pattern, channel, text]);
            }
        }
        After::Continue
    }
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::wait::wait_until;

    use super::*;
    use crate::node::testing::{TestNode, block_on};

    #[test]
    fn a_master_whose_lease_has_ended_unnoticed_does_not_name_itself() {
        let test = TestNode::cluster_with(&["--replica-set", "main"]);
        let cluster = test.node.replica_set().expect("a replica set");
        let newest = || Topology::of(&cluster.view(), &test.node.config.snapshot());
        wait_until("it is the master", || newest().standing == Standing::Current && !newest().is_changing());
        // Nothing updates this topology, so it goes stale as it does while the process is paused.
        let (_sender, topology) = watch::channel(Arc::new(newest()));
        let mut client = Client::new(test.node.clone(), cluster.clone(), topology, test.client().session);
        let mut ask = || {
            let request: [&[u8]; 3] = [b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"main"];
            let mut bytes = Vec::new();
            let after =
                block_on(client.sentinel(&request, &mut ReplyWriter::new(&mut bytes, Protocol::Resp2)));
            (matches!(after, Ok(After::Close)), bytes)
        };
        assert!(ask().1.starts_with(b"*2\r\n"), "with a lease it names itself");
        test.end_lease();
        assert_eq!(ask(), (true, Vec::new()), "it closes the connection without an answer");
    }
}
