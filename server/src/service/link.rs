//! Reads and writes a link that forwards clients. Both members do that in the same way.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use holdfast_ids::NodeId;
use holdfast_replication::links::connect::{BusConnection, BusReader, BusWriter};

use crate::forwarding::channel::{Channel, Last, Outbox};
use crate::forwarding::messages::{Kind, Message};
use crate::node::Node;
use crate::platform;

/// The channels of a link, and what they have to send.
#[derive(Default)]
pub(super) struct Link {
    pub outbox: Rc<Outbox>,
    pub channels: RefCell<BTreeMap<u64, Rc<Channel>>>,
}

impl Link {
    /// Runs until the link breaks or its member falls silent, and returns why. `on_message` gets every
    /// message but data and credit, with the frame that has it. All channels have ended afterwards.
    pub async fn run(
        &self,
        node: &Node,
        BusConnection { peer, reader, writer, .. }: BusConnection,
        on_message: impl FnMut(Message<'_>, &Bytes) -> Result<(), String>,
    ) -> String {
        let why = tokio::select! {
            biased;
            why = self.write(writer) => why,
            why = self.read(reader, on_message) => why,
            () = falls_silent(node, peer) => "it does not answer".to_owned(),
        };
        self.channels.borrow().values().for_each(|channel| channel.on_last(Last::Close));
        why
    }

    /// The channel that a message is for; `None`: it has ended on this side.
    pub fn channel_of(&self, message: Message<'_>) -> Option<Rc<Channel>> {
        self.channels.borrow().get(&message.channel).cloned()
    }

    async fn write(&self, mut writer: BusWriter) -> String {
        let mut sent = Vec::new();
        loop {
            self.outbox.filled().await;
            // One write takes what all ready clients have to say.
            platform::after_ready_tasks().await;
            while let Some(frame) = self.outbox.take(std::mem::take(&mut sent)) {
                if let Err(error) = writer.send(&frame).await {
                    return error.to_string();
                }
                sent = frame;
            }
        }
    }

    async fn read(
        &self,
        mut reader: BusReader,
        mut on_message: impl FnMut(Message<'_>, &Bytes) -> Result<(), String>,
    ) -> String {
        loop {
            let frame = match reader.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return "it has closed the link".to_owned(),
                Err(error) => return error.to_string(),
            };
            let mut rest = &frame[..];
            while !rest.is_empty() {
                let Some(message) = Message::read(&mut rest) else {
                    return "it has sent a message that cannot be read".to_owned();
                };
                let handled = match message.kind {
                    Kind::Data if self.channel_of(message).is_none_or(|it| it.on_data(message.body)) => {
                        Ok(())
                    }
                    Kind::Data => Err("it has sent more than it may".to_owned()),
                    Kind::Credit => {
                        self.channel_of(message).iter().for_each(|channel| channel.on_credit());
                        Ok(())
                    }
                    _ => on_message(message, &frame),
                };
                if let Err(why) = handled {
                    return why;
                }
            }
        }
    }
}

/// Returns when the member stops answering. One that has just come back may still count as silent, although
/// its link works.
async fn falls_silent(node: &Node, member: NodeId) {
    let mut course = node.service.course.subscribe();
    for is_silent in [false, true] {
        // The node has the sender.
        course.wait_for(|course| course.silent.contains(&member) == is_silent).await.ok();
    }
}
