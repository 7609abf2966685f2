//! FORMAT: the hello, the first frames of every connection of the bus, after the handshake of TLS 1.3. Each
//! side says who it is, the dialer says what the connection is for, and both prove that they know
//! `cluster-secret`. MessagePack arrays in frames of kind Hello.
//!
//! ```text
//! dialer → listener   Hello     its format level in use and its newest, the connection's kind, its id and start, the id it expects, a proof for each of its secrets
//! listener → dialer   Welcome   the format level chosen, its id and start, whether it takes the dialer for that node, its cluster and member key, a proof
//!
//! proof = HMAC-SHA256(secret, "holdfast bus: dialer\0" or "holdfast bus: listener\0", then the tls-exporter of RFC 9266)
//! ```
//!
//! The exporter differs for each TLS session. So a proof is worthless in another session: it cannot be
//! replayed, and a man in the middle cannot relay it. A proof includes the prover's role, so it cannot be
//! reflected to its sender.
//!
//! The dialer proves itself first. A stranger who connects gets the certificate and nothing else, and so
//! cannot try guesses of the secret offline. A stranger whom a node dials does get a proof and can guess
//! offline, so the secret must be random.
//!
//! A node may know several secrets (`secrets.rs`). The listener takes the first of its own that the dialer
//! has proved, and answers with that. The listener also chooses the highest format level that both know.
//! If that is below the level that one of them uses, both end the connection after the Welcome.
//!
//! A process on a copy of a node's directory has the node's id and secret, but another incarnation ("start").
//! Both sides refuse an incarnation that is not the real node's (`start_book.rs`).
//!
//! A proxy dials in the same way, but proves `proxy-secret`, and the two roles are "holdfast proxy: dialer\0"
//! and "holdfast proxy: listener\0". The connection's kind decides which secrets and roles count. A proxy's
//! id is a random number that only the members learn. Its Welcome has no member key.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use holdfast_cluster::membership::join::Target;
use holdfast_cluster::{StartClaim, Verdict};
use holdfast_ids::{FormatLevel, Incarnation, NEEDS_NEWER, NodeId};
use ring::hmac;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::platform;
use crate::wire::certificates::Certificates;
use crate::wire::frame::{FrameError, FrameKind};
use crate::wire::frame_io::{FrameReader, FrameWriter};
use crate::wire::secrets::{Membership, Secrets, SharedSecrets};
use crate::wire::start_book::StartBook;
use crate::wire::tls::{self, TlsReader, TlsWriter};

/// A handshake (hello) that takes longer than this fails. The limit is high because it includes the TLS
/// handshake and several round trips, and for each round trip both processes have to be scheduled.
pub const HELLO_TIME_MS: u64 = 10_000;

/// Advice for the operator, appended to the error about a wrong secret.
const SAME_SECRET: &str = "Set the same cluster-secret on all nodes. Without a cluster-secret, a node can \
    join only if it knows the password of the user `default`, and that user has all permissions";

const PROOF_OF_DIALER: &[u8] = b"holdfast bus: dialer\0";
const PROOF_OF_LISTENER: &[u8] = b"holdfast bus: listener\0";
const PROOF_OF_PROXY: &[u8] = b"holdfast proxy: dialer\0";
const PROOF_FOR_PROXY: &[u8] = b"holdfast proxy: listener\0";

type Id = ByteArray<20>;

#[derive(Serialize, Deserialize)]
struct Hello {
    level: u16,
    newest_level: u16,
    kind: u8,
    node: Id,
    dialed: Option<Id>,
    has_secret: bool,
    start: Start,
    proofs: Vec<ByteBuf>,
}

/// Which start of its node a process claims to be, and the process's bus port.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Start {
    incarnation: u64,
    follows: Vec<u64>,
    bus_port: u16,
}

impl Start {
    fn of(me: &Identity) -> Self {
        let follows = me.start.follows.iter().map(|start| start.0).collect();
        Self { incarnation: me.start.incarnation.0, follows, bus_port: me.bus_port }
    }

    fn claim(&self) -> StartClaim {
        let follows = self.follows.iter().copied().map(Incarnation).collect();
        StartClaim { incarnation: Incarnation(self.incarnation), follows }
    }
}

#[derive(Serialize, Deserialize)]
struct Welcome {
    level: u16,
    node: Id,
    start: Start,
    #[serde(with = "VerdictDef")]
    verdict: Verdict,
    membership: Membership,
    proof: ByteBuf,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Verdict")]
enum VerdictDef {
    Welcome,
    Unclear,
    Copy {
        at: String,
    },
    Outdated {
        #[serde(with = "super::pack")]
        recorded: Incarnation,
    },
}

/// What a node proves about itself in a hello.
#[derive(Clone, Debug)]
pub struct Identity {
    /// This node's id.
    pub node: NodeId,
    /// The secrets that the node proves that it knows, and accepts from peers. Clones of the identity share
    /// them.
    pub secrets: SharedSecrets,
    /// The certificate that the node presents, and the certificates that it accepts.
    pub certificates: Certificates,
    /// The number of this process start, and the earlier starts on the same data directory.
    pub start: StartClaim,
    /// The port of the node's bus, as it announces it.
    pub bus_port: u16,
    /// For each other member, the process start that this node accepts as being that member.
    pub starts: StartBook,
    /// The format level of the node's cluster. Clones of the identity share this value.
    pub format_level: Arc<AtomicU16>,
}

impl Identity {
    /// A node with its secrets, or with a single one.
    pub fn new(node: NodeId, secrets: impl Into<Secrets>) -> Self {
        let (start, starts) = (StartClaim::default(), StartBook::default());
        let (secrets, certificates) = (SharedSecrets::new(secrets.into()), Certificates::default());
        let format_level = Arc::new(FormatLevel::FIRST.0.into());
        Self { node, secrets, certificates, start, bus_port: 0, starts, format_level }
    }

    /// The lowest format level that the other side must support.
    fn level_for(&self, kind: FrameKind) -> u16 {
        // Machines that were lost in a disaster must be able to learn about the recovered cluster, however
        // old their version is.
        if kind == FrameKind::Relatives {
            FormatLevel::FIRST.0
        } else {
            self.format_level.load(Ordering::Relaxed)
        }
    }
}

/// Why a hello failed.
#[derive(Debug, thiserror::Error)]
pub enum HelloError {
    /// The connection failed, or a frame was invalid.
    #[error("no hello: {0}")]
    Frame(FrameError),
    /// The other side does not speak TLS 1.3, or one side refuses the other's certificate.
    #[error(
        "TLS failed: {0}. With tls-replication or tls-cluster, each node needs a certificate signed by a CA \
         that is in the other nodes' tls-ca-cert-file"
    )]
    Tls(rustls::Error),
    /// The other side closed the connection. This is also how a listener rejects the dialer's proof of the
    /// secret, because it sends no error.
    #[error(
        "the other node hung up during the handshake: it has stopped, has another cluster-secret, refuses \
         this node's certificate, or runs without cluster-enabled. {SAME_SECRET}"
    )]
    HungUp,
    /// The hello took longer than [`HELLO_TIME_MS`].
    #[error("the other node did not complete the handshake within {HELLO_TIME_MS} ms")]
    TooLate,
    /// A frame arrived whose content is not the expected message.
    #[error("no hello: {0}")]
    Malformed(String),
    /// The two nodes have no version in common.
    #[error(
        "{}", level_text(*.level)
    )]
    Version {
        /// The level that the other node needs, or the newest that it knows.
        level: u16,
        /// The other node.
        claimed: NodeId,
    },
    /// The other node does not know the secret.
    #[error("{} {}. {SAME_SECRET}", if *.has_none { "no cluster-secret from" } else { "a wrong cluster-secret from" }, Claimed(*.claimed))]
    Secret {
        /// The id that it claims.
        claimed: NodeId,
        /// The other node has no secret at all.
        has_none: bool,
    },
    /// A proxy does not know `proxy-secret`, or this node has none.
    #[error(
        "a proxy has not proved this node's proxy-secret. Give the same proxy-secret to all members and proxies"
    )]
    ProxySecret,
    /// The other node knows the secret, but is not the one that was dialed.
    #[error("this node tried to connect to node {dialed}, but a node with another id answers: {found}")]
    AnotherNode {
        /// The node that the dialer expected.
        dialed: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// Both ends are this node.
    #[error("this node dialed itself: the address that it connected to is its own")]
    Myself,
    /// The other end has this node's id and is another process: one of the two runs on a copy of the other's
    /// directory.
    #[error("another process has this node's id: one of the two runs on a copy of the other's directory")]
    Twin,
    /// The other node does not accept this process as the node that it claims to be.
    #[error("node {by} does not accept this process as the owner of its directory: {}", verdict_text(.verdict))]
    NotTaken {
        /// The other node.
        by: NodeId,
        /// Why.
        verdict: Verdict,
        /// This process's incarnation, which the other node rejected.
        start: Incarnation,
    },
    /// The other end claims a member's id, but this node does not accept that process as the member.
    #[error("the peer claims to be node {claimed}, but is not: {}", verdict_text(.verdict))]
    NotTheNode {
        /// The id that it claims.
        claimed: NodeId,
        /// Why.
        verdict: Verdict,
    },
}

impl From<io::Error> for HelloError {
    fn from(error: io::Error) -> Self {
        use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
        match error.downcast::<rustls::Error>() {
            Ok(error) => Self::Tls(error),
            // If a listener closes a connection without having read all bytes, the connection is reset. So
            // treat a reset as a hang-up.
            Err(error) => match error.kind() {
                ConnectionReset | BrokenPipe | ConnectionAborted | UnexpectedEof => Self::HungUp,
                _ => Self::Frame(error.into()),
            },
        }
    }
}

impl From<FrameError> for HelloError {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Io(error) => error.into(),
            other => Self::Frame(other),
        }
    }
}

impl HelloError {
    /// The node id that the refused peer claimed, if it sent one.
    pub fn claimed(&self) -> Option<NodeId> {
        match self {
            Self::Secret { claimed, .. } => Some(*claimed),
            Self::Version { claimed, .. } => Some(*claimed),
            Self::AnotherNode { found, .. } => Some(*found),
            Self::NotTheNode { claimed, .. } => Some(*claimed),
            _ => None,
        }
    }
}

fn level_text(level: u16) -> String {
    match FormatLevel::newest().0 {
        newest if level > newest => {
            format!(
                "the other node has format level {level}, but this holdfast version supports only levels up \
                 to {newest}: {NEEDS_NEWER}"
            )
        }
        _ => format!(
            "the other node supports only format level {level}, but this cluster has finished its upgrade \
             to a higher level: install the newer holdfast on the other node"
        ),
    }
}

fn verdict_text(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Welcome => "it is".to_owned(),
        Verdict::Unclear => {
            "the node was recently seen at another address, and may still be running there".to_owned()
        }
        Verdict::Copy { at } => {
            format!("the node is already running at {at}, and this process uses a copy of its directory")
        }
        Verdict::Outdated { .. } => {
            "the directory is outdated: the node has since been started with a newer state of its directory"
                .to_owned()
        }
    }
}

struct Claimed(NodeId);

impl std::fmt::Display for Claimed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a peer that claims to be node {}", self.0)
    }
}

/// A connection that has completed its handshake (hello).
#[derive(Debug)]
pub struct Connection<R, W> {
    /// The node at the other end.
    pub peer: NodeId,
    /// The number of the peer's process start.
    pub start: Incarnation,
    /// The port of the peer's cluster bus, as the peer announces it.
    pub bus_port: u16,
    /// The cluster of the node that was dialed. The dialing node does not reveal its own cluster.
    pub membership: Option<Membership>,
    /// The highest format level that both nodes support.
    pub common_level: FormatLevel,
    /// The receiving half.
    pub reader: FrameReader<TlsReader<R>>,
    /// The sending half.
    pub writer: FrameWriter<TlsWriter<W>>,
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Connection<R, W> {
    /// The kind of the connection.
    pub fn kind(&self) -> FrameKind {
        self.reader.kind()
    }
}

/// The dialer's side of a hello, on the two halves of a new connection to the IP address `to`. `dialed` is
/// the node that should answer, if that is known.
///
/// # Errors
/// When the other side does not prove that it knows the secret, is not the node dialed, or takes too long.
pub async fn dial<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    (reader, writer): (R, W),
    me: &Identity,
    kind: FrameKind,
    dialed: Option<NodeId>,
    to: &str,
) -> Result<Connection<R, W>, HelloError> {
    platform::within_ms(HELLO_TIME_MS, dial_untimed((reader, writer), me, kind, dialed, to))
        .await
        .unwrap_or(Err(HelloError::TooLate))
}

/// The listener's side of a hello, on the two halves of a connection just accepted from the IP address
/// `from`.
///
/// # Errors
/// When the other side does not prove in time that it knows the secret. The other side has then learned
/// nothing. Also when the other side expected a different node, or is this node itself. The caller closes the
/// connection.
pub async fn accept<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    (reader, writer): (R, W),
    me: &Identity,
    from: &str,
) -> Result<Connection<R, W>, HelloError> {
    platform::within_ms(HELLO_TIME_MS, accept_untimed((reader, writer), me, from))
        .await
        .unwrap_or(Err(HelloError::TooLate))
}

async fn dial_untimed<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    (reader, writer): (R, W),
    me: &Identity,
    kind: FrameKind,
    dialed: Option<NodeId>,
    to: &str,
) -> Result<Connection<R, W>, HelloError> {
    let (reader, writer) = tls::dial((reader, writer), &me.certificates).await?;
    let binding = reader.channel_binding()?;
    let mut reader = FrameReader::new(reader, FrameKind::Hello);
    let mut writer = FrameWriter::new(writer, FrameKind::Hello);
    let secrets = me.secrets.all();
    let (own_role, other_role) = if kind.is_of_proxy() {
        (PROOF_OF_PROXY, PROOF_FOR_PROXY)
    } else {
        (PROOF_OF_DIALER, PROOF_OF_LISTENER)
    };
    let hello = Hello {
        level: me.level_for(kind),
        newest_level: FormatLevel::newest().0,
        kind: kind.number(),
        node: Id::new(me.node.0),
        dialed: dialed.map(|node| Id::new(node.0)),
        has_secret: me.secrets.has_cluster_secret(),
        start: Start::of(me),
        proofs: secrets.iter().map(|secret| prove(secret, own_role, &binding)).collect(),
    };
    send(&mut writer, &hello).await?;
    let Welcome { level, node, start, verdict, membership, proof } = receive(&mut reader).await?;
    let found = NodeId(node.into_array());
    let Some(secret) = secrets.iter().find(|secret| proves(&proof, secret, other_role, &binding)) else {
        // A genuine listener with another secret would have refused our proof and closed the connection. This
        // one answered although it cannot prove the secret.
        return Err(HelloError::Secret { claimed: found, has_none: false });
    };
    if !(hello.level..=hello.newest_level).contains(&level) {
        return Err(HelloError::Version { level, claimed: found });
    }
    if found == me.node && start != hello.start {
        return Err(HelloError::Twin);
    }
    check_peer(me.node, dialed, found)?;
    check_start(me, found, &start, to)?;
    if verdict != Verdict::Welcome {
        return Err(HelloError::NotTaken { by: found, verdict, start: me.start.incarnation });
    }
    me.secrets.note_hello(found, secret);
    Ok(Connection {
        peer: found,
        start: Incarnation(start.incarnation),
        bus_port: start.bus_port,
        membership: Some(membership),
        common_level: FormatLevel(level),
        reader: reader.for_kind(kind),
        writer: writer.for_kind(kind),
    })
}

async fn accept_untimed<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    (reader, writer): (R, W),
    me: &Identity,
    from: &str,
) -> Result<Connection<R, W>, HelloError> {
    let (reader, writer) = tls::accept((reader, writer), &me.certificates).await?;
    let binding = reader.channel_binding()?;
    let mut reader = FrameReader::new(reader, FrameKind::Hello);
    let mut writer = FrameWriter::new(writer, FrameKind::Hello);
    let hello: Hello = receive(&mut reader).await?;
    let claimed = NodeId(hello.node.into_array());
    let kind =
        FrameKind::from_number(hello.kind).filter(|kind| *kind != FrameKind::Hello).ok_or_else(|| {
            HelloError::Malformed(format!(
                "unknown kind of connection {}: the other node may run a newer holdfast",
                hello.kind
            ))
        })?;
    if kind.is_of_proxy() {
        return accept_proxy((reader, writer), me, &hello, kind, &binding).await;
    }
    let is_proven =
        |secret: &&Vec<u8>| hello.proofs.iter().any(|proof| proves(proof, secret, PROOF_OF_DIALER, &binding));
    let secrets = me.secrets.all();
    let Some(secret) = secrets.iter().find(is_proven) else {
        return Err(HelloError::Secret { claimed, has_none: !hello.has_secret });
    };
    let level = hello.newest_level.min(FormatLevel::newest().0).max(me.level_for(kind));
    let taken = if level < hello.level {
        Err(HelloError::Version { level: hello.level, claimed })
    } else if level > hello.newest_level {
        Err(HelloError::Version { level: hello.newest_level, claimed })
    } else if claimed == me.node {
        Ok(())
    } else {
        check_start(me, claimed, &hello.start, from)
    };
    let verdict = match &taken {
        Err(HelloError::NotTheNode { verdict, .. }) => verdict.clone(),
        _ => Verdict::Welcome,
    };
    let (node, proof) = (Id::new(me.node.0), prove(secret, PROOF_OF_LISTENER, &binding));
    let membership = me.secrets.membership();
    send(&mut writer, &Welcome { level, node, start: Start::of(me), verdict, membership, proof }).await?;
    if claimed == me.node {
        return Err(HelloError::Myself);
    }
    match hello.dialed.map(|dialed| NodeId(dialed.into_array())) {
        Some(dialed) if dialed != me.node => return Err(HelloError::AnotherNode { dialed, found: me.node }),
        _ => {}
    }
    taken?;
    me.secrets.note_hello(claimed, secret);
    Ok(Connection {
        peer: claimed,
        start: Incarnation(hello.start.incarnation),
        bus_port: hello.start.bus_port,
        membership: None,
        common_level: FormatLevel(level),
        reader: reader.for_kind(kind),
        writer: writer.for_kind(kind),
    })
}

/// Answers a proxy's hello. The proxy may claim any id and any start, so neither is recorded or compared with
/// those of the members.
async fn accept_proxy<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    (reader, mut writer): (FrameReader<TlsReader<R>>, FrameWriter<TlsWriter<W>>),
    me: &Identity,
    hello: &Hello,
    kind: FrameKind,
    binding: &[u8; 32],
) -> Result<Connection<R, W>, HelloError> {
    let is_proven =
        |secret: &&Vec<u8>| hello.proofs.iter().any(|proof| proves(proof, secret, PROOF_OF_PROXY, binding));
    let secret = me.secrets.of_proxies().iter().find(is_proven).ok_or(HelloError::ProxySecret)?;
    // The proxy checks the level and this node's id, and ends the connection if they do not suit it.
    let level = hello.newest_level.min(FormatLevel::newest().0).max(me.level_for(kind));
    let welcome = Welcome {
        level,
        node: Id::new(me.node.0),
        start: Start::of(me),
        verdict: Verdict::Welcome,
        // The member key would open every kind of connection.
        membership: Membership { key: None, ..me.secrets.membership() },
        proof: prove(secret, PROOF_FOR_PROXY, binding),
    };
    send(&mut writer, &welcome).await?;
    Ok(Connection {
        peer: NodeId(hello.node.into_array()),
        start: Incarnation(0),
        bus_port: 0,
        membership: None,
        common_level: FormatLevel(level),
        reader: reader.for_kind(kind),
        writer: writer.for_kind(kind),
    })
}

/// Checks that the node that answered is the expected one, and not this node itself.
fn check_peer(me: NodeId, dialed: Option<NodeId>, found: NodeId) -> Result<(), HelloError> {
    match dialed {
        Some(dialed) if dialed != found => Err(HelloError::AnotherNode { dialed, found }),
        _ if found == me => Err(HelloError::Myself),
        _ => Ok(()),
    }
}

/// Checks that the process at the other end is the node whose id it has.
fn check_start(me: &Identity, claimed: NodeId, start: &Start, ip: &str) -> Result<(), HelloError> {
    let place = Target { ip: ip.to_owned(), bus_port: start.bus_port };
    match me.starts.judge(claimed, &start.claim(), &place) {
        Verdict::Welcome => Ok(()),
        verdict => Err(HelloError::NotTheNode { claimed, verdict }),
    }
}

/// Computes the proof that the side with this `role` knows the secret. The proof is valid only in the TLS
/// session with the channel binding `binding`.
fn prove(secret: &[u8], role: &[u8], binding: &[u8; 32]) -> ByteBuf {
    ByteBuf::from(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &[role, binding].concat()).as_ref())
}

/// Whether `proof` is what [`prove`] makes. Compares in constant time.
fn proves(proof: &[u8], secret: &[u8], role: &[u8], binding: &[u8; 32]) -> bool {
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, secret), &[role, binding].concat(), proof).is_ok()
}

async fn send<W: AsyncWrite + Unpin>(
    writer: &mut FrameWriter<W>,
    message: &impl Serialize,
) -> Result<(), HelloError> {
    let body = rmp_serde::to_vec(message).map_err(|error| HelloError::Malformed(error.to_string()))?;
    Ok(writer.send(&body).await?)
}

async fn receive<R: AsyncRead + Unpin, M: DeserializeOwned>(
    reader: &mut FrameReader<R>,
) -> Result<M, HelloError> {
    let body = reader.next().await?.ok_or(HelloError::HungUp)?;
    holdfast_storage::message_pack::decode(&body).map_err(|error| HelloError::Malformed(error.to_string()))
}

#[cfg(test)]
mod tests;
