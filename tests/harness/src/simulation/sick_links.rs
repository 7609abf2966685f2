//! The links between a sick machine and the other machines, as TCP experiences them. turmoil holds every
//! segment on these links, and this module decides when it arrives. A lost packet is sent again after a
//! growing pause, and holds up everything behind it on its connection. Other connections are not affected.
//!
//! Not modelled: the congestion window, the size of a socket's buffer, keepalive and `TCP_USER_TIMEOUT`. The
//! bytes of one write arrive together, with their last packet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use turmoil::{LinkIter, Protocol, Segment, SentRef, Sim};

/// The most bytes of a connection that one packet carries.
const PACKET_BYTES: usize = 1448;
/// A packet with more bytes than this is large.
const SMALL_BYTES_MAX: usize = 1400;
/// TCP sends a lost packet again after this time, and then after twice as long each time.
pub(super) const SENT_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// The same for the packet that opens a connection.
const OPENED_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// If this many bytes follow a lost packet, their acknowledgements reveal the loss after one round trip.
const FAST_RETRANSMIT_BYTES: usize = 3 * PACKET_BYTES;
/// The time between two packets of a throttled connection: 5 KB/s.
const THROTTLED_PACKET_TIME: Duration = Duration::from_millis(300);
const ROUND_TRIP: Duration = Duration::from_millis(2);

/// The direction of a packet, seen from the sick machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// The sick machine sends the packet.
    Outgoing,
    /// The packet is for the sick machine.
    Incoming,
}

/// What is wrong with a machine's connection to the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkSickness {
    /// This percentage of the packets is lost, in each direction.
    Loss(u32),
    /// Large packets are lost in both directions, and small ones pass.
    LargePacketsLost,
    /// All packets in this direction are lost, including the acknowledgements for the other direction.
    DirectionLost(Direction),
    /// All connections together carry this many bytes per millisecond, in each direction.
    Bandwidth(usize),
    /// The machine's packets leave this much later.
    Delay(Duration),
    /// The link is down for this long and then up for this long, again and again.
    Flapping(Duration),
    /// A connection is throttled once it has carried this many bytes in one direction.
    ThrottledAfter(usize),
}

/// The kind of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// SYN. It stands for the whole handshake, because turmoil sends no answer to it.
    Open,
    /// Data, or the FIN that follows them.
    Data,
    /// RST, which does not wait for the data before it.
    Reset,
}

/// The two hosts of a link.
type Link = (IpAddr, IpAddr);

/// A segment of which some bytes have not passed the link yet.
struct Unsent {
    number: u64,
    bytes: usize,
}

/// The segments of one kind that one end of a connection sends.
struct Flow {
    link: Link,
    ends: (SocketAddr, SocketAddr),
    kind: Kind,
    direction: Direction,
    unsent: VecDeque<Unsent>,
    /// How often the first unsent packet has been lost.
    losses: u32,
    /// When the next packet may be sent.
    next_attempt: Duration,
    /// When the sender first missed an acknowledgement.
    unacknowledged_since: Option<Duration>,
}

impl Flow {
    /// Notes that the first unsent packet was lost, and plans its retransmission.
    fn lose_packet(&mut self, sickness: LinkSickness, now: Duration) {
        let queued: usize = self.unsent.iter().map(|segment| segment.bytes).sum();
        let later_packets_pass = matches!(sickness, LinkSickness::Loss(_));
        let pause = match self.kind {
            Kind::Data if later_packets_pass && self.losses == 0 && queued > FAST_RETRANSMIT_BYTES => {
                ROUND_TRIP
            }
            Kind::Data | Kind::Reset => SENT_AGAIN_AFTER * (1 << self.losses),
            Kind::Open => OPENED_AGAIN_AFTER * (1 << self.losses),
        };
        self.next_attempt = now + pause;
        self.losses += 1;
    }
}

/// The links of one sick machine.
pub struct SickLinks {
    sickness: LinkSickness,
    began: Duration,
    /// The hosts on the sick machine.
    sick: BTreeSet<IpAddr>,
    /// The numbers of the segments that turmoil holds on each link, in turmoil's order, which is ascending.
    held: BTreeMap<Link, Vec<u64>>,
    next_number: u64,
    /// The flows that have something to send. They take turns, packet by packet.
    flows: VecDeque<Flow>,
    /// The segments whose packets have all passed, by their time of arrival.
    arriving: BTreeSet<(Duration, Link, u64)>,
    /// How many bytes each [`Direction`] may still carry in this millisecond. A packet may overdraw it.
    credit: [isize; 2],
    /// Under [`LinkSickness::ThrottledAfter`]: the bytes that each end of a connection has sent, and when it
    /// may send again.
    throttles: BTreeMap<(SocketAddr, SocketAddr), (usize, Duration)>,
}

impl SickLinks {
    /// Takes over the links between the `sick` hosts and the `healthy` ones.
    pub fn begin(sim: &Sim<'_>, sickness: LinkSickness, sick: &[IpAddr], healthy: &[IpAddr]) -> Self {
        let links = sick.iter().flat_map(|a| healthy.iter().map(move |b| (*a.min(b), *a.max(b))));
        let held: BTreeMap<Link, Vec<u64>> = links.map(|link| (link, Vec::new())).collect();
        held.keys().for_each(|(a, b)| sim.hold(*a, *b));
        Self {
            sickness,
            began: sim.elapsed(),
            sick: sick.iter().copied().collect(),
            held,
            next_number: 0,
            flows: VecDeque::new(),
            arriving: BTreeSet::new(),
            credit: [0; 2],
            throttles: BTreeMap::new(),
        }
    }

    /// Sends packets, and delivers the segments that are due. To be called once a millisecond.
    pub fn carry(&mut self, sim: &Sim<'_>, rng: &mut fastrand::Rng) {
        let now = sim.elapsed();
        sim.links(|links| links.for_each(|link| self.queue_new_segments(link)));
        self.send_packets(now, rng);
        let mut due: BTreeMap<Link, BTreeSet<u64>> = BTreeMap::new();
        while let Some(&(at, link, number)) = self.arriving.first()
            && at <= now
        {
            self.arriving.pop_first();
            due.entry(link).or_default().insert(number);
        }
        if !due.is_empty() {
            sim.links(|links| links.for_each(|link| self.deliver(link, &due)));
        }
    }

    fn queue_new_segments(&mut self, segments: LinkIter<'_>) {
        let link = segments.pair();
        let Some(known) = self.held.get(&link).map(Vec::len) else { return };
        segments.skip(known).for_each(|segment| self.queue(link, &segment));
    }

    fn queue(&mut self, link: Link, segment: &SentRef<'_>) {
        let (kind, bytes) = match segment.protocol() {
            Protocol::Tcp(Segment::Syn(_)) => (Kind::Open, 0),
            Protocol::Tcp(Segment::Data(_, bytes)) => (Kind::Data, bytes.len()),
            Protocol::Tcp(Segment::Fin(_)) => (Kind::Data, 0),
            Protocol::Tcp(Segment::Rst) => (Kind::Reset, 0),
            Protocol::Udp(_) => unreachable!("nodes use only TCP"),
        };
        let (ends, unsent) = (segment.pair(), Unsent { number: self.next_number, bytes });
        self.held.entry(link).or_default().push(unsent.number);
        self.next_number += 1;
        match self.flows.iter_mut().find(|flow| flow.ends == ends && flow.kind == kind) {
            Some(flow) => flow.unsent.push_back(unsent),
            None => self.flows.push_back(Flow {
                link,
                ends,
                kind,
                direction: if self.sick.contains(&ends.0.ip()) {
                    Direction::Outgoing
                } else {
                    Direction::Incoming
                },
                unsent: VecDeque::from([unsent]),
                losses: 0,
                next_attempt: Duration::ZERO,
                unacknowledged_since: None,
            }),
        }
    }

    fn send_packets(&mut self, now: Duration, rng: &mut fastrand::Rng) {
        self.credit = match self.sickness {
            LinkSickness::Bandwidth(bytes) => {
                self.credit.map(|left| left.min(0).saturating_add_unsigned(bytes))
            }
            _ => [isize::MAX; 2],
        };
        // Flows that cannot send now keep their order, so they are first when there is credit again.
        let mut waiting = VecDeque::with_capacity(self.flows.len());
        while let Some(mut flow) = self.flows.pop_front() {
            if flow.unsent.is_empty() {
                waiting.extend(flow.unacknowledged_since.is_some().then_some(flow));
            } else if flow.next_attempt > now || self.credit[flow.direction as usize] <= 0 {
                waiting.push_back(flow);
            } else {
                self.send_packet(&mut flow, now, rng);
                self.flows.push_back(flow);
            }
        }
        self.flows = waiting;
    }

    /// Sends the next packet of a flow that has one.
    fn send_packet(&mut self, flow: &mut Flow, now: Duration, rng: &mut fastrand::Rng) {
        let bytes = flow.unsent[0].bytes.min(PACKET_BYTES);
        if let LinkSickness::ThrottledAfter(free_bytes) = self.sickness {
            if flow.kind == Kind::Open {
                // The ports of an earlier connection may be used again.
                self.throttles.remove(&flow.ends);
                self.throttles.remove(&(flow.ends.1, flow.ends.0));
            }
            let (sent_bytes, free_at) = self.throttles.entry(flow.ends).or_default();
            if flow.kind == Kind::Data && *free_at > now {
                flow.next_attempt = *free_at;
                return;
            }
            *sent_bytes += bytes;
            if *sent_bytes > free_bytes {
                *free_at = now + THROTTLED_PACKET_TIME * bytes as u32 / PACKET_BYTES as u32;
            }
        }
        self.credit[flow.direction as usize] -= bytes as isize;
        let is_lost = match self.sickness {
            LinkSickness::Loss(percent) => rng.u32(..100) < percent,
            LinkSickness::LargePacketsLost => bytes > SMALL_BYTES_MAX,
            LinkSickness::DirectionLost(lost) if lost == flow.direction || flow.kind == Kind::Open => true,
            // Once its timer has run out, a sender without acknowledgements only repeats its oldest packet.
            LinkSickness::DirectionLost(_) => {
                now >= *flow.unacknowledged_since.get_or_insert(now) + SENT_AGAIN_AFTER
            }
            LinkSickness::Flapping(period) => {
                ((now - self.began).as_millis() / period.as_millis()).is_multiple_of(2)
            }
            LinkSickness::Bandwidth(_) | LinkSickness::Delay(_) | LinkSickness::ThrottledAfter(_) => false,
        };
        if is_lost {
            return flow.lose_packet(self.sickness, now);
        }
        flow.losses = 0;
        flow.unsent[0].bytes -= bytes;
        if let Some(segment) = flow.unsent.pop_front_if(|segment| segment.bytes == 0) {
            let delay = match self.sickness {
                LinkSickness::Delay(delay)
                    if flow.direction == Direction::Outgoing || flow.kind == Kind::Open =>
                {
                    delay
                }
                _ => Duration::ZERO,
            };
            self.arriving.insert((now + delay, flow.link, segment.number));
        }
    }

    /// Delivers those segments of a link that are due. turmoil removes them from the link in its next step.
    fn deliver(&mut self, segments: LinkIter<'_>, due: &BTreeMap<Link, BTreeSet<u64>>) {
        let link = segments.pair();
        let (Some(due), Some(held)) = (due.get(&link), self.held.get_mut(&link)) else { return };
        segments
            .zip(held.iter())
            .filter(|(_, number)| due.contains(number))
            .for_each(|(segment, _)| segment.deliver());
        held.retain(|number| !due.contains(number));
    }
}
