//! Publishers that number their messages, and subscribers. No connection may get a message twice. Without
//! faults a connection gets every message, in order, for as long as it lasts.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::findings::Finding;
use super::excuses::Excuse;
use super::plain_client::{Closed, PlainClient, Trouble};
use crate::client::encode;

/// For each channel: the publish command, the subscribe command, and the channel name or pattern to subscribe
/// to. Each publisher has a channel of its own.
pub(super) const CHANNELS: [(&str, &str, &str); 3] = [
    ("PUBLISH", "SUBSCRIBE", "news0"),
    ("PUBLISH", "PSUBSCRIBE", "n*s1"),
    ("SPUBLISH", "SSUBSCRIBE", "news2"),
];
/// Time between two PINGs of a subscriber, by which it notices a silent connection.
const PING_PAUSE: Duration = Duration::from_millis(200);

/// What one connection has heard on one channel.
struct Heard {
    /// Messages from this number on were sent after the subscription was confirmed.
    from: usize,
    /// Messages below this number must have arrived: they were acknowledged before the last answered PING was
    /// sent.
    until: usize,
    numbers: Vec<usize>,
}

/// What publishers and subscribers have seen.
#[derive(Default)]
pub(super) struct Messages {
    /// For each channel, whether each message was acknowledged.
    sent: RefCell<[Vec<bool>; CHANNELS.len()]>,
    /// By connection and channel.
    heard: RefCell<BTreeMap<(String, usize), Heard>>,
    count: Cell<u64>,
}

impl Messages {
    /// Publishes on a channel until the run is over.
    pub(super) async fn publish(self: Rc<Self>, mut client: PlainClient, channel: usize) {
        while client.connect().await {
            client.set_excuse(Some(Excuse::UnloggedRequest));
            while client.goes_on() {
                let number = self.sent.borrow()[channel].len();
                self.sent.borrow_mut()[channel].push(false);
                let args = [CHANNELS[channel].0, &format!("news{channel}"), &number.to_string()];
                let Ok(_) = client.call(&args).await else { break };
                self.sent.borrow_mut()[channel][number] = true;
                client.pause().await;
            }
        }
    }

    /// Listens to all channels until the run is over.
    pub(super) async fn listen(self: Rc<Self>, mut client: PlainClient) {
        while client.connect().await {
            self.use_connection(&mut client).await.ok();
        }
    }

    async fn use_connection(&self, client: &mut PlainClient) -> Result<(), Closed> {
        client.set_excuse(Some(Excuse::Subscriber));
        for (channel, (_, command, name)) in CHANNELS.into_iter().enumerate() {
            client.send(&encode(&[command, name])).await?;
            self.read_until(client, &command.to_lowercase()).await?;
            let from = self.sent.borrow()[channel].len();
            let heard = Heard { from, until: from, numbers: Vec::new() };
            self.heard.borrow_mut().insert((client.name.clone(), channel), heard);
        }
        while client.stays() {
            // The newest message may not be acknowledged yet.
            let published = self.sent.borrow().each_ref().map(|sent| sent.len().saturating_sub(1));
            sleep(PING_PAUSE).await;
            client.send(&encode(&["PING"])).await?;
            self.read_until(client, "pong").await?;
            for ((_, channel), heard) in self.heard.borrow_mut().iter_mut().filter(|it| it.0.0 == client.name)
            {
                heard.until = published[*channel];
            }
        }
        Ok(())
    }

    /// Notes messages until a reply of this kind comes.
    async fn read_until(&self, client: &mut PlainClient, kind: &str) -> Result<(), Closed> {
        loop {
            let reply = client.read(Duration::ZERO).await?.flat();
            let words: Vec<&str> = reply.split(' ').collect();
            let message = match words[..] {
                [first, ..] if first == kind => return Ok(()),
                ["message" | "pmessage" | "smessage", .., channel, number] => {
                    channel.strip_prefix("news").and_then(|it| it.parse().ok()).zip(number.parse().ok())
                }
                _ => None,
            };
            let mut all = self.heard.borrow_mut();
            match message
                .and_then(|(channel, number)| Some((all.get_mut(&(client.name.clone(), channel))?, number)))
            {
                Some((heard, number)) => heard.numbers.push(number),
                None => return Err(client.find(Finding::Session, format!("a subscriber got {reply:?}"))),
            }
            self.count.set(self.count.get() + 1);
        }
    }

    /// Judges what was heard. Returns the number of messages.
    pub(super) fn judge(&self, trouble: Trouble) -> Result<u64, String> {
        let sent = self.sent.borrow();
        for ((connection, channel), heard) in self.heard.borrow().iter() {
            let wrong =
                |what: String| Err(format!("{}: {connection}, news{channel}: {what}", Finding::Subscriber));
            let mut numbers = BTreeSet::new();
            if let Some(number) = heard.numbers.iter().find(|number| !numbers.insert(**number)) {
                return wrong(format!("{number} came twice"));
            }
            if trouble == Trouble::Faults {
                continue;
            }
            if let Some(pair) = heard.numbers.windows(2).find(|pair| pair[0] > pair[1]) {
                return wrong(format!("{} came before {}", pair[0], pair[1]));
            }
            if let Some(number) =
                (heard.from..heard.until).find(|it| sent[*channel][*it] && !numbers.contains(it))
            {
                return wrong(format!("{number} is missing"));
            }
        }
        Ok(self.count.get())
    }
}
