//! Answers pings, and records the leases that this node is granted in the answers to its own pings.

use super::Cluster;
use crate::election::lease;
use crate::gossip::message::{Body, Header, Message};
use crate::gossip::pings::ReportScope;
use crate::interface::{Destination, Outputs, Send};

impl Cluster {
    /// Answers a ping. A voter also grants the sender a lease, unless the sender is being replaced.
    pub(super) fn send_pong(&mut self, now_ms: u64, asking: &Header, scope: ReportScope, out: &mut Outputs) {
        let node = asking.sender;
        let reports = self.reports_for(now_ms, node, scope);
        let body = Body::Pong(reports);
        let mut header = self.header(now_ms);
        header.clocks = self.time.for_pong(asking.ping_token);
        header.remembers = self.table.get(node).and_then(|peer| Some(peer.lacks_synced?.end));
        // Grant a lease only once the registry has recorded this voter's current process start. Such a
        // registry is newer than any registry that this voter had before its restart, so it shows every
        // election that the voter knew of then.
        let may_vote = self.registry.voters.contains(&self.me) && self.start_is_recorded();
        header.confirms_users =
            (may_vote && self.users_lease.may_confirm(asking)).then_some(asking.ping_token);
        if may_vote && lease::may_grant(&self.registry, asking) {
            header.grants = Some(asking.ping_token);
            if let Some(peer) = self.table.get_mut(node) {
                peer.grant_given_ms = Some(now_ms);
            }
        }
        self.sent.count(body.kind());
        out.send.push(Send { to: Destination::Node(node), message: Message { header, body } });
    }

    /// Records the leases that a voter's pong grants: the lease to serve as master, and the lease to use this
    /// node's ACL users. Both leases begin at the time when the answered ping was sent.
    pub(super) fn on_grants(&mut self, now_ms: u64, pong: &Header) {
        let [granted_ms, confirmed_ms] =
            [pong.grants, pong.confirms_users].map(|token| self.ping_sent_ms(now_ms, token?));
        if let Some(peer) = self.table.get_mut(pong.sender) {
            peer.lease_since_ms = peer.lease_since_ms.max(granted_ms);
            peer.users_confirmed_ms = peer.users_confirmed_ms.max(confirmed_ms);
        }
    }

    /// When the ping with this token was sent. Returns `None` if this node sent the ping before its latest
    /// restart.
    pub(super) fn ping_sent_ms(&self, now_ms: u64, token: u64) -> Option<u64> {
        let sent_ms = token.wrapping_sub(self.token_base);
        (self.started_ms?..=now_ms).contains(&sent_ms).then_some(sent_ms)
    }
}
