//! How the core processes each message: signs of life, reports on other nodes, and the handshake of a MEET.

use alloc::string::String;

use holdfast_ids::NodeId;

use super::{Cluster, addresses, detector};
use crate::gossip::failure_detector::Detector;
use crate::gossip::message::{Body, Header, JoinRequest, MeetRefusal, Message, NodeReport};
use crate::gossip::node_table::Peer;
use crate::gossip::pings::{self, ReportScope};
use crate::interface::actions::Action;
use crate::interface::events::Event;
use crate::interface::{Destination, Outputs};
use crate::membership::join::{Target, Verdict, seeds};
use crate::registry::change::{Change, Refusal};

impl Cluster {
    pub(super) fn on_message(
        &mut self,
        now_ms: u64,
        message: Message,
        from_ip: Option<String>,
        out: &mut Outputs,
    ) {
        let Message { header, body } = message;
        self.received.count(body.kind());
        if header.sender == self.me {
            return;
        }
        match body {
            Body::Meet(request) => return self.on_meet(now_ms, &header, request, from_ip, out),
            Body::Enquiry(enquiry) => return self.on_enquiry(now_ms, header.sender, enquiry, from_ip, out),
            Body::Vacancy { seed, obstacle } => {
                return self.on_vacancy(
                    now_ms,
                    addresses::as_seen(seed, header.sender, &from_ip),
                    obstacle,
                    out,
                );
            }
            Body::Welcome { token, seeds } => {
                if header.cluster == self.registry.cluster {
                    // Both nodes are in one cluster already, unless one runs on a copy of the other's
                    // directory.
                    if self.registry.nodes.contains_key(&header.sender) {
                        let met = self.joining.take_meeting(token);
                        out.events.extend(met.map(|target| Event::Met { target }));
                    } else {
                        self.joining.note_unknown_member(token);
                    }
                } else if self.joining.on_welcome(now_ms, header.cluster, &seeds, token, self.may_join()) {
                    out.actions.push(Action::Join { cluster: header.cluster, seeds });
                }
                return;
            }
            Body::MeetRefused { token, why } => {
                let refusal = match why {
                    MeetRefusal::TwoClusters => Refusal::MergeRefused,
                    MeetRefusal::IdTaken => Refusal::IdTaken,
                    MeetRefusal::NoVacancy(obstacle) => Refusal::NoVacancy(obstacle),
                    MeetRefusal::OtherReplicaSet(of_members) => {
                        let of_node = self.myself.address.set_name().map(String::from);
                        Refusal::OtherReplicaSet { of_node, of_members }
                    }
                };
                if let Some(target) = self.joining.take_meeting(token) {
                    out.events.push(Event::MeetFailed { target, refusal: Some(refusal) });
                }
                return;
            }
            Body::Ping(_)
            | Body::Pong(_)
            | Body::Fail { .. }
            | Body::HandoverReady { .. }
            | Body::LeaseWithheld { .. }
            | Body::PassedOn(_)
            | Body::Addresses(_) => {}
        }
        if !self.is_from_a_member(&header) {
            return;
        }
        self.compare_with_remembered(&header);
        self.table.record_message(&header, now_ms);
        if let Body::Addresses(found) = body {
            return out
                .found
                .extend(found.into_iter().map(|at| addresses::as_seen(at, header.sender, &from_ip)));
        }
        self.on_gossip(now_ms, &header, body, out);
        if self.reported_role.is_none() {
            self.report_role(now_ms, out);
        }
        if self.leader == Some(self.me) && (!self.elections.is_empty() || !self.registry.group_may_follow()) {
            self.do_leader_duties(now_ms, out);
        }
    }

    /// Whether the sender is a member of this cluster, as far as this node knows, and the message does not
    /// come from a process that ran before the sender's latest restart.
    fn is_from_a_member(&self, header: &Header) -> bool {
        let recorded = self.registry.nodes.get(&header.sender).map(|record| record.incarnation);
        let reported = self.table.get(header.sender).and_then(|p| p.header.as_ref()).map(|h| h.incarnation);
        header.cluster == self.registry.cluster
            && recorded.is_some_and(|recorded| header.incarnation >= recorded)
            && reported.is_none_or(|reported| header.incarnation >= reported)
    }

    fn on_gossip(&mut self, now_ms: u64, header: &Header, body: Body, out: &mut Outputs) {
        let sender = header.sender;
        let registry = self.registry.clone();
        let detector = detector(&registry, self, now_ms);
        self.users_lease.on_header(header);
        if let Body::Ping(reports) | Body::Pong(reports) = &body {
            self.users_waits.iter_mut().for_each(|wait| wait.on_gossip(header, reports, now_ms));
        }
        match body {
            Body::Ping(reports) => {
                self.on_reports(&detector, sender, &reports, out);
                self.send_pong(now_ms, header, ReportScope::for_answer_to(&reports), out);
            }
            Body::Pong(reports) => {
                self.on_grants(now_ms, header);
                self.on_clocks_of_pong(now_ms, header, out);
                if detector.on_pong(&mut self.table, sender) {
                    self.routes_are_stale = true;
                    out.events.push(Event::AnswersAgain(sender));
                }
                self.on_reports(&detector, sender, &reports, out);
            }
            Body::Fail { node } => {
                if detector.on_fail_message(&mut self.table, node) {
                    self.routes_are_stale = true;
                    out.events.push(Event::Failed { node, by: Some(sender) });
                    self.do_leader_duties(now_ms, out);
                    self.refresh_view(now_ms, out);
                }
            }
            Body::HandoverReady { shard, epoch, end } => {
                if registry.shards.get(&shard).is_some_and(|shard_config| shard_config.master == sender) {
                    self.replica_side.on_ready(epoch, end);
                }
            }
            Body::LeaseWithheld { shard, epoch, idle_ms } => {
                self.withheld.note(shard, epoch, sender, idle_ms, now_ms);
            }
            Body::PassedOn(of_member) => {
                if self.is_from_a_member(&of_member) {
                    self.table.record_passed_on(&of_member, now_ms);
                }
            }
            Body::Meet(_)
            | Body::Welcome { .. }
            | Body::MeetRefused { .. }
            | Body::Enquiry(_)
            | Body::Vacancy { .. }
            | Body::Addresses(_) => {}
        }
    }

    fn on_reports(
        &mut self,
        detector: &Detector<'_>,
        sender: NodeId,
        reports: &[NodeReport],
        out: &mut Outputs,
    ) {
        if pings::on_reports(detector, &mut self.table, sender, reports) {
            self.declare_failed(detector.now_ms, out);
            if !out.events.is_empty() {
                self.do_leader_duties(detector.now_ms, out);
                self.refresh_view(detector.now_ms, out);
            }
        }
    }

    fn on_meet(
        &mut self,
        now_ms: u64,
        header: &Header,
        mut request: JoinRequest,
        from_ip: Option<String>,
        out: &mut Outputs,
    ) {
        // The answer goes to an IP address, also when the sender announces a name.
        let seen = addresses::ip_seen(&request.node.address.ip, &from_ip);
        let sender = Target { ip: seen, bus_port: request.node.address.bus_port };
        if self.is_id_taken(now_ms, header, request.may_join) {
            let refused = Body::MeetRefused { token: request.token, why: MeetRefusal::IdTaken };
            self.send(now_ms, Destination::Address(sender.clone()), refused, out);
            if let Some(target) = self.joining.take_meeting_with(&sender) {
                out.events.push(Event::MeetFailed { target, refusal: Some(Refusal::IdTaken) });
            }
            return;
        }
        let set_name = self.myself.address.set_name();
        if request.node.address.set_name() != set_name {
            // The registry would refuse the node too, but the sender would never learn the reason.
            let why = MeetRefusal::OtherReplicaSet(set_name.map(String::from));
            let refused = Body::MeetRefused { token: request.token, why };
            return self.send(now_ms, Destination::Address(sender), refused, out);
        }
        if request.node.address.ip.is_empty() {
            request.node.address.ip = from_ip.unwrap_or_default();
        }
        if request.node.zone.0.is_empty() {
            request.node.zone.0 = request.node.address.ip.clone();
        }
        match self.joining.on_meet(&self.registry, self.me, self.may_join(), &request, &sender) {
            Verdict::Welcome => self.welcome(now_ms, sender, request.token, out),
            // The MEET was meant for the lost member at this address. If this node admitted the sender, the
            // two would form a cluster of their own. The sender repeats its MEET.
            Verdict::Admit if self.waits_to_replace_member(now_ms) => {}
            Verdict::Admit if request.is_automatic => match self.check_vacancy(now_ms, &request.node.address)
            {
                Ok(()) => {
                    self.welcoming.insert(request.node.id, (sender, request.token));
                    self.propose(now_ms, Change::AdmitNode { node: request.node }, out);
                }
                Err(obstacle) => {
                    let refused =
                        Body::MeetRefused { token: request.token, why: MeetRefusal::NoVacancy(obstacle) };
                    self.send(now_ms, Destination::Address(sender), refused, out);
                }
            },
            Verdict::Admit => {
                self.welcoming.insert(request.node.id, (sender, request.token));
                let add =
                    Change::AddNode { node: request.node, epoch: request.epoch, claims: request.claims };
                self.propose(now_ms, add, out);
            }
            Verdict::AskBack => {
                self.joining.meet(sender, self.rng.next_u64());
                self.send_meets(now_ms, out);
            }
            Verdict::Refuse => {
                let refused = Body::MeetRefused { token: request.token, why: MeetRefusal::TwoClusters };
                self.send(now_ms, Destination::Address(sender), refused, out);
            }
            Verdict::Ignore => {}
        }
    }

    /// Whether a living member has the sender's id, although the sender is in another cluster or believes
    /// that it is alone. Then one of the two runs on a copy of the other's directory.
    fn is_id_taken(&self, now_ms: u64, header: &Header, is_alone: bool) -> bool {
        let is_alive = |peer: &Peer| peer.heard_within(now_ms, self.node_timeout_ms());
        let is_elsewhere = is_alone || header.cluster != self.registry.cluster;
        is_elsewhere && self.table.get(header.sender).is_some_and(is_alive)
    }

    pub(super) fn welcome(&mut self, now_ms: u64, to: Target, token: u64, out: &mut Outputs) {
        let welcome = Body::Welcome { token, seeds: seeds(&self.registry) };
        self.send(now_ms, Destination::Address(to), welcome, out);
    }

    /// Whether this node can leave its cluster and join another one. The master of a replica set cannot, even
    /// if it has no keys. It may hold a job queue that happens to be empty at the moment, and it also stores
    /// functions and lock tokens.
    pub(super) fn may_join(&self) -> bool {
        let has_slots = |(shard, _)| self.registry.slots.of_shard(shard).next().is_some();
        self.registry.nodes.len() == 1
            && self.registry.nodes.contains_key(&self.me)
            && !self.holds_keys
            && !(self.myself.address.replica_set.is_some()
                && self.registry.shard_of(self.me).is_some_and(has_slots))
    }

    pub(super) fn join_request(&self, token: u64) -> Option<JoinRequest> {
        let mut node = self.registry.nodes.get(&self.me)?.clone();
        let (shard, shard_config) = self.registry.shard_of(self.me)?;
        node.address = self.myself.address.clone();
        node.zone = self.myself.zone.clone();
        node.incarnation = self.myself.incarnation;
        node.no_failover = self.myself.no_failover;
        let claims = self.registry.slots.of_shard(shard).collect();
        let may_join = self.may_join();
        let is_automatic = self.joining.is_automatic(token);
        Some(JoinRequest { node, epoch: shard_config.epoch, claims, may_join, token, is_automatic })
    }
}
