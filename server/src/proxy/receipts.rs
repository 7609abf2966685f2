//! Tells the master whether the proxy's clients have received the elements that they popped from lists of
//! `at-least-once-keys`. `crate::delivery` does the same on a member.

use std::rc::Rc;

use super::state::Proxy;
use crate::client::delivery::{Fate, Pending};
use crate::delivery::{PERIOD_MS, RENEWAL_MS};
use crate::platform;
use crate::replica_set::service::Links;

/// A dial continues in the background after this many ms, so that a silent master does not hide its
/// successor.
const DIAL_MS_MAX: u64 = 200;

/// Runs as long as the proxy does.
pub async fn report(links: Rc<Links<Proxy>>) {
    let proxy = &links.forwarder;
    let deliveries = &proxy.deliveries;
    let (mut renewed_ms, mut told_master, mut must_repeat) = (0, None, false);
    loop {
        let (now_ms, master) = (platform::monotonic_ms(), proxy.routes.borrow().master());
        // Without a master no client can pop, so the waiting outcomes do not grow.
        if let Some((member, _)) = master
            && let Some(link) = platform::within_ms(DIAL_MS_MAX, links.to(member)).await.flatten()
        {
            // A new master must learn about the tickets at once.
            let is_new = std::mem::replace(&mut told_master, master) != master;
            let renews = is_new || now_ms >= renewed_ms + RENEWAL_MS;
            if renews {
                // The confirmations are sent twice, because a master that does not know of its election yet
                // passes them on to its predecessor.
                if std::mem::replace(&mut must_repeat, is_new) || is_new {
                    deliveries.repeat_confirmations();
                }
                renewed_ms = now_ms;
            }
            deliveries.check_clients(proxy.settings.get().confirm_ms, renews);
            let mut pending = deliveries.pending.lock();
            let Pending { notices, received, .. } = &mut *pending;
            let confirmed = std::mem::take(received).into_values().flat_map(|(_, tickets)| tickets);
            for (fate, ticket) in confirmed.map(|ticket| (Fate::Received, ticket)).chain(notices.drain(..)) {
                link.send_fate(fate, &ticket);
            }
        }
        if deliveries.is_idle() {
            platform::within_ms(RENEWAL_MS, deliveries.has_work.notified()).await;
        } else {
            platform::sleep_ms(PERIOD_MS).await;
        }
    }
}
