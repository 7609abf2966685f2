//! FORMAT: gossip: messages of the cluster core ([`holdfast_cluster::Message`]) as MessagePack in frames of
//! kind Gossip: `[version, header, body]`. Variants are written by name and fields by position: new ones go
//! to the end.

use holdfast_cluster::gossip::message::{
    Body, Enquiry, Header, JoinRequest, LinkReport, LogReport, MeetRefusal, Message, NodeLocation,
    NodeReport, PongClocks,
};
use holdfast_cluster::registry::change::{NodeAddress, NodeRecord, SetMember};
use holdfast_cluster::registry::obstacle::Obstacle;
use holdfast_ids::{
    ClusterId, Epoch, FormatLevel, Incarnation, LogPoint, Lsn, NodeId, ShardId, SlotRange, Zone,
};
use serde::{Deserialize, Serialize};

use super::body::{self, BodyError};
use super::pack::pack_as;

/// Version of these messages. Messages of other versions are refused.
pub const GOSSIP_VERSION: u16 = 4;

#[derive(Serialize, Deserialize)]
#[serde(remote = "LogPoint")]
struct LogPointDef {
    #[serde(with = "super::pack")]
    epoch: Epoch,
    #[serde(with = "super::pack")]
    lsn: Lsn,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LogReport")]
struct LogReportDef {
    #[serde(with = "super::pack")]
    shard: ShardId,
    #[serde(with = "super::pack")]
    fence: Epoch,
    #[serde(with = "super::pack")]
    written: LogPoint,
    #[serde(with = "super::pack")]
    durable_lsn: Lsn,
    #[serde(with = "super::pack")]
    applied_lsn: Lsn,
    whole: bool,
    outdated: bool,
    #[serde(skip)]
    damaged: bool,
    trusted: bool,
    stream_down_ms: u64,
    can_write: bool,
    synced: bool,
    stalls: bool,
    #[serde(default)]
    disk_fails: bool,
    // Only the last field may be left out. Remove `skip_serializing_if` when another field is appended.
    #[serde(default, skip_serializing_if = "is_usual", with = "LinkReportDef")]
    link: LinkReport,
}

fn is_usual(link: &LinkReport) -> bool {
    *link == LinkReport::default()
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LinkReport")]
struct LinkReportDef {
    is_full: bool,
    detour_round_trip_ms: Option<u64>,
    is_unreliable: bool,
    has_pauses: bool,
    restores_indexes: bool,
    #[serde(default)]
    lacks_new_connections: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Header")]
struct HeaderDef {
    #[serde(with = "super::pack")]
    cluster: ClusterId,
    #[serde(with = "super::pack")]
    sender: NodeId,
    #[serde(with = "super::pack")]
    incarnation: Incarnation,
    registry_version: u64,
    #[serde(with = "super::pack")]
    epoch: Epoch,
    #[serde(with = "super::pack")]
    current_epoch: Epoch,
    is_master: bool,
    can_vote: bool,
    #[serde(with = "super::pack")]
    positions: Option<LogReport>,
    ping_token: u64,
    grants: Option<u64>,
    #[serde(with = "super::pack")]
    remembers: Option<LogPoint>,
    users_version: u64,
    confirms_users: Option<u64>,
    // Only the last field may be left out. Remove `skip_serializing_if` when another field is appended.
    #[serde(with = "super::pack", default, skip_serializing_if = "Option::is_none")]
    clocks: Option<PongClocks>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "PongClocks")]
struct PongClocksDef {
    ping_token: u64,
    machine_ms: u64,
    median_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "NodeReport")]
struct NodeReportDef {
    #[serde(with = "super::pack")]
    node: NodeId,
    idle_ms: u64,
    suspected: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "NodeAddress")]
struct NodeAddressDef {
    ip: String,
    hostname: String,
    port: u16,
    bus_port: u16,
    #[serde(with = "super::pack", default)]
    replica_set: Option<SetMember>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "SetMember")]
struct SetMemberDef {
    name: String,
    service_port: u16,
    sentinel_port: u16,
    is_witness: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "NodeRecord")]
struct NodeRecordDef {
    #[serde(with = "super::pack")]
    id: NodeId,
    #[serde(with = "super::pack")]
    address: NodeAddress,
    #[serde(with = "super::pack")]
    zone: Zone,
    #[serde(with = "super::pack")]
    shard: ShardId,
    #[serde(with = "super::pack")]
    incarnation: Incarnation,
    no_failover: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "JoinRequest")]
struct JoinRequestDef {
    #[serde(with = "super::pack")]
    node: NodeRecord,
    #[serde(with = "super::pack")]
    epoch: Epoch,
    #[serde(with = "super::pack")]
    claims: Vec<SlotRange>,
    may_join: bool,
    token: u64,
    is_automatic: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Enquiry")]
struct EnquiryDef {
    #[serde(with = "super::pack")]
    address: NodeAddress,
    is_open: bool,
    ran_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Obstacle")]
enum ObstacleDef {
    NoAnswer,
    WasRemoved,
    OtherName,
    NoPassword,
    NoMajority,
    NameInUse,
    NotFailed,
    OtherKind,
    OnlyCopy,
    NoNamesake,
    NoMaster,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "NodeLocation")]
struct NodeLocationDef {
    #[serde(with = "super::pack")]
    node: NodeId,
    ip: String,
    bus_port: u16,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "MeetRefusal")]
enum MeetRefusalDef {
    TwoClusters,
    IdTaken,
    OtherReplicaSet(Option<String>),
    NoVacancy(#[serde(with = "super::pack")] Obstacle),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Body")]
enum BodyDef {
    Ping(#[serde(with = "super::pack")] Vec<NodeReport>),
    Pong(#[serde(with = "super::pack")] Vec<NodeReport>),
    Fail {
        #[serde(with = "super::pack")]
        node: NodeId,
    },
    Meet(#[serde(with = "super::pack")] JoinRequest),
    Welcome {
        token: u64,
        #[serde(with = "super::pack")]
        seeds: Vec<NodeRecord>,
    },
    MeetRefused {
        token: u64,
        #[serde(with = "super::pack")]
        why: MeetRefusal,
    },
    HandoverReady {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        epoch: Epoch,
        #[serde(with = "super::pack")]
        end: LogPoint,
    },
    LeaseWithheld {
        #[serde(with = "super::pack")]
        shard: ShardId,
        #[serde(with = "super::pack")]
        epoch: Epoch,
        idle_ms: u64,
    },
    Addresses(#[serde(with = "super::pack")] Vec<NodeLocation>),
    PassedOn(#[serde(with = "super::pack")] Header),
    Enquiry(#[serde(with = "super::pack")] Enquiry),
    Vacancy {
        #[serde(with = "super::pack")]
        seed: NodeLocation,
        #[serde(with = "super::pack")]
        obstacle: Option<Obstacle>,
    },
}

pack_as! {
    LogPoint => LogPointDef,
    LogReport => LogReportDef,
    Header => HeaderDef,
    PongClocks => PongClocksDef,
    NodeReport => NodeReportDef,
    NodeAddress => NodeAddressDef,
    SetMember => SetMemberDef,
    NodeRecord => NodeRecordDef,
    JoinRequest => JoinRequestDef,
    NodeLocation => NodeLocationDef,
    Enquiry => EnquiryDef,
    Obstacle => ObstacleDef,
    MeetRefusal => MeetRefusalDef,
    Body => BodyDef,
}

#[derive(Serialize, Deserialize)]
struct MessageForm(u16, #[serde(with = "super::pack")] Header, #[serde(with = "super::pack")] Body);

/// Encodes a message.
///
/// # Errors
/// Never in practice: the encoder writes into memory.
pub fn encode(message: Message) -> Result<Vec<u8>, BodyError> {
    let mut bytes = body::encode(&MessageForm(GOSSIP_VERSION, message.header, message.body))?;
    if FormatLevel::is_later_played() {
        // The first byte of the MessagePack array contains the number of fields, so increment it.
        bytes[0] += 1;
        bytes.extend(body::encode(&"a new field")?);
    }
    Ok(bytes)
}

/// Decodes a message.
///
/// # Errors
/// When the bytes are not a gossip message, or one of another version.
pub fn decode(bytes: &[u8]) -> Result<Message, BodyError> {
    let MessageForm(version, header, body) = body::decode(bytes)?;
    if version != GOSSIP_VERSION {
        return Err(BodyError(format!(
            "received gossip of version {version}, but this node uses version {GOSSIP_VERSION}"
        )));
    }
    Ok(Message { header, body })
}

#[cfg(test)]
mod tests {
    use holdfast_ids::SlotId;
    use holdfast_test_support::samples;

    use super::*;

    fn header() -> Header {
        Header {
            cluster: ClusterId([1; 20]),
            sender: NodeId([2; 20]),
            incarnation: Incarnation(3),
            registry_version: 4,
            epoch: Epoch(5),
            current_epoch: Epoch(u64::MAX),
            is_master: true,
            can_vote: true,
            positions: Some(LogReport {
                shard: ShardId([6; 20]),
                fence: Epoch(7),
                written: LogPoint { epoch: Epoch(8), lsn: Lsn(9) },
                durable_lsn: Lsn(10),
                applied_lsn: Lsn(11),
                whole: true,
                outdated: false,
                damaged: false,
                synced: true,
                stalls: false,
                link: LinkReport::default(),
                disk_fails: false,
                trusted: true,
                stream_down_ms: 12,
                can_write: false,
            }),
            ping_token: 13,
            grants: Some(u64::MAX),
            remembers: Some(LogPoint { epoch: Epoch(14), lsn: Lsn(15) }),
            users_version: 16,
            confirms_users: Some(17),
            clocks: None,
        }
    }

    fn header_with_clocks() -> Header {
        Header {
            clocks: Some(PongClocks { ping_token: 18, machine_ms: 19, median_ms: Some(20) }),
            ..header()
        }
    }

    /// A header with all the fields that may be left out.
    fn whole_header() -> Header {
        let header = header_with_clocks();
        let link = LinkReport {
            is_full: true,
            detour_round_trip_ms: Some(21),
            is_unreliable: true,
            has_pauses: false,
            restores_indexes: true,
            lacks_new_connections: true,
        };
        Header { positions: header.positions.map(|at| LogReport { link, ..at }), ..header }
    }

    fn record() -> NodeRecord {
        NodeRecord {
            id: NodeId([9; 20]),
            address: NodeAddress {
                ip: "::1".into(),
                hostname: "h".into(),
                port: 7000,
                bus_port: 17000,
                replica_set: None,
            },
            zone: Zone("rack".into()),
            shard: ShardId([8; 20]),
            incarnation: Incarnation(2),
            no_failover: true,
        }
    }

    fn one_of_each() -> Vec<Body> {
        let slots =
            |first, last| SlotRange { first: SlotId::new(first).unwrap(), last: SlotId::new(last).unwrap() };
        let reports = vec![NodeReport { node: NodeId([3; 20]), idle_ms: u64::MAX, suspected: true }];
        let request = JoinRequest {
            node: record(),
            epoch: Epoch(1),
            claims: vec![slots(0, 5460), slots(16383, 16383)],
            may_join: true,
            token: 77,
            is_automatic: false,
        };
        vec![
            Body::Ping(reports.clone()),
            Body::Pong(reports),
            Body::Fail { node: NodeId([4; 20]) },
            Body::Meet(request.clone()),
            Body::Welcome { token: 77, seeds: vec![record(), record()] },
            Body::MeetRefused { token: 77, why: MeetRefusal::OtherReplicaSet(Some("main".into())) },
            Body::HandoverReady {
                shard: ShardId([1; 20]),
                epoch: Epoch(2),
                end: LogPoint { epoch: Epoch(1), lsn: Lsn(3) },
            },
            Body::LeaseWithheld { shard: ShardId([1; 20]), epoch: Epoch(2), idle_ms: 3 },
            Body::Addresses(vec![NodeLocation { node: NodeId([5; 20]), ip: "::1".into(), bus_port: 17000 }]),
            Body::PassedOn(header()),
            Body::Enquiry(Enquiry { address: record().address, is_open: true, ran_ms: 5 }),
            Body::Vacancy {
                seed: NodeLocation { node: NodeId([5; 20]), ip: "::1".into(), bus_port: 17000 },
                obstacle: Some(Obstacle::OnlyCopy),
            },
            Body::Meet(JoinRequest { is_automatic: true, ..request }),
            Body::MeetRefused { token: 77, why: MeetRefusal::NoVacancy(Obstacle::NoMaster) },
        ]
    }

    #[test]
    fn messages_have_the_bytes_of_the_samples() {
        let mut written = samples::of_each(&one_of_each(), |body| {
            // A later version writes all fields of a header before it appends one.
            let whole = match body {
                Body::PassedOn(_) => Body::PassedOn(whole_header()),
                other => other.clone(),
            };
            samples::check_growth(&MessageForm(GOSSIP_VERSION, whole_header(), whole), body::decode);
            encode(Message { header: header(), body: body.clone() }).unwrap()
        });
        let pong = Message { header: header_with_clocks(), body: Body::Pong(Vec::new()) };
        written.push(("Pong with clocks".to_owned(), encode(pong).unwrap()));
        let pong = Message { header: whole_header(), body: Body::Pong(Vec::new()) };
        written.push(("Pong with a full link".to_owned(), encode(pong).unwrap()));
        samples::check("gossip", &written);
    }

    #[test]
    fn every_message_is_decoded_as_it_was_encoded_but_not_from_fewer_or_more_bytes() {
        for body in one_of_each() {
            let message = Message { header: header(), body };
            let mut bytes = encode(message.clone()).unwrap();
            assert_eq!(decode(&bytes).unwrap(), message);
            for length in 0..bytes.len() {
                assert!(decode(&bytes[..length]).is_err(), "{length} bytes of {message:?}");
            }
            bytes.push(0);
            assert!(decode(&bytes).is_err());
            bytes.pop();
            // The version is the second byte, after the array's header.
            bytes[1] += 1;
            assert!(decode(&bytes).unwrap_err().to_string().contains("version 4"));
        }
    }

    #[test]
    fn invalid_slots_and_reversed_ranges_are_refused() {
        #[derive(Serialize, Deserialize)]
        struct Ranges(#[serde(with = "crate::wire::pack")] Vec<SlotRange>);
        for pair in [(5u16, 4u16), (0, 16384), (65535, 65535)] {
            let bytes = body::encode(&vec![pair]).unwrap();
            assert!(body::decode::<Ranges>(&bytes).is_err(), "{pair:?}");
        }
        let bytes = body::encode(&vec![(4u16, 5u16)]).unwrap();
        assert_eq!(body::decode::<Ranges>(&bytes).unwrap().0.len(), 1);
    }
}
