//! The types of the configuration's fields, and how each is read from a directive's checked text.

use std::fmt;
use std::net::IpAddr;

use holdfast_storage::types::last_use::Tracking;

use super::key_events::KeyEvents;

/// Defines an enum whose members have names in the configuration.
macro_rules! choice {
    ($(#[$meta:meta])* $kind:ident { $($(#[$member_meta:meta])* $member:ident $name:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $kind { $($(#[$member_meta])* $member,)* }

        impl $kind {
            /// The names of all members.
            pub const NAMES: &[&str] = &[$($name,)*];

            /// The member's name.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$member => $name,)* }
            }
        }

        impl fmt::Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }

        impl Value for $kind {
            fn read(text: &str) -> Option<Self> {
                match text { $($name => Some(Self::$member),)* _ => None }
            }
        }
    };
}

/// A type that a directive's text can be read as.
pub(super) trait Value: Sized {
    fn read(text: &str) -> Option<Self>;
}

impl Value for bool {
    fn read(text: &str) -> Option<Self> {
        Some(text == "yes")
    }
}

impl Value for String {
    fn read(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

impl Value for Option<IpAddr> {
    fn read(text: &str) -> Option<Self> {
        if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) }
    }
}

impl Value for Vec<String> {
    fn read(text: &str) -> Option<Self> {
        Some(text.split_whitespace().map(str::to_owned).collect())
    }
}

/// The permission bits of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileMode(pub u32);

impl Value for FileMode {
    fn read(text: &str) -> Option<Self> {
        u32::from_str_radix(text, 8).ok().map(Self)
    }
}

/// `client-output-buffer-limit`. Replicas have no limit, because they read the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OutputLimits {
    /// What a normal client may leave unread.
    pub normal: OutputLimit,
    /// What a subscriber may leave unread.
    pub pubsub: OutputLimit,
}

/// How much unsent output a client may have; 0: no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OutputLimit {
    /// A client with more unsent bytes than this is disconnected at once.
    pub hard_bytes: usize,
    /// A client with more unsent bytes than this is disconnected after `soft_ms`.
    pub soft_bytes: usize,
    /// How long a client may stay above `soft_bytes`.
    pub soft_ms: u64,
}

impl Value for OutputLimits {
    fn read(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.split(' ').collect();
        let bytes =
            |word: &str| word.parse::<u64>().ok().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let of = |class: &str| {
            let limit = words.chunks(4).find(|limit| limit[0] == class);
            let Some([_, hard, soft, seconds]) = limit else { return Some(OutputLimit::default()) };
            let soft_ms = seconds.parse::<u64>().ok()?.saturating_mul(1000);
            Some(OutputLimit { hard_bytes: bytes(hard)?, soft_bytes: bytes(soft)?, soft_ms })
        };
        Some(Self { normal: of("normal")?, pubsub: of("pubsub")? })
    }
}

/// An amount of memory, or a share of `maxmemory`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryShare {
    /// Bytes.
    Bytes(u64),
    /// Percent of a whole: of `maxmemory`, or of the disk.
    Percent(u64),
}

impl MemoryShare {
    /// The amount in bytes. A percentage is taken of `whole` bytes.
    pub fn bytes(self, whole: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => (u128::from(whole) * u128::from(percent) / 100) as u64,
        }
    }
}

impl std::fmt::Display for MemoryShare {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bytes(bytes) => write!(f, "{bytes}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl Value for MemoryShare {
    fn read(text: &str) -> Option<Self> {
        match text.strip_suffix('%') {
            Some(percent) => percent.parse().ok().map(Self::Percent),
            None => text.parse().ok().map(Self::Bytes),
        }
    }
}

impl Value for KeyEvents {
    fn read(text: &str) -> Option<Self> {
        Self::parse(text)
    }
}

macro_rules! integers {
    ($($kind:ident)*) => {
        $(impl Value for $kind {
            fn read(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        })*
    };
}

integers!(u16 u64 i64 usize);

choice! {
    /// When the log is synced to disk.
    AppendFsync {
        /// About once a second.
        EverySec "everysec",
        /// Before a write is acknowledged.
        Always "always",
        /// The same as `everysec`.
        No "no",
    }
}

choice! {
    /// Which logs must contain a write before the write is acknowledged.
    WriteAck {
        /// This node's log, as `appendfsync` says.
        Local "local",
        /// The logs of every in-sync replica.
        InSync "in-sync",
    }
}

choice! {
    /// The format of log lines.
    LogFormat {
        /// Plain text, for people to read.
        Text "text",
        /// JSON, for programs to parse.
        Json "json",
    }
}

choice! {
    /// How much is logged.
    LogLevel {
        /// Everything, for developers.
        Debug "debug",
        /// The same as `notice`.
        Verbose "verbose",
        /// Normal events, warnings and errors.
        Notice "notice",
        /// Only warnings and errors.
        Warning "warning",
        /// Only the audit lines.
        Nothing "nothing",
    }
}

choice! {
    /// Which keys are evicted when memory is short.
    MaxmemoryPolicy {
        /// The least recently used of the keys that expire.
        VolatileLru "volatile-lru",
        /// The least frequently used of the keys that expire.
        VolatileLfu "volatile-lfu",
        /// Random keys of those that expire.
        VolatileRandom "volatile-random",
        /// The keys that expire soonest.
        VolatileTtl "volatile-ttl",
        /// The least recently modified of the keys that expire.
        VolatileLrm "volatile-lrm",
        /// The least recently used keys.
        AllkeysLru "allkeys-lru",
        /// The least frequently used keys.
        AllkeysLfu "allkeys-lfu",
        /// Random keys.
        AllkeysRandom "allkeys-random",
        /// The least recently modified keys.
        AllkeysLrm "allkeys-lrm",
        /// None: writes that need memory are refused.
        Noeviction "noeviction",
    }
}

choice! {
    /// Which servers can read an RDB file that contains hash fields with expiry times.
    RdbFormat {
        /// Redis 7.4 and later.
        Redis "redis",
        /// Valkey 9 and later.
        Valkey "valkey",
    }
}

choice! {
    /// How clients are told an address.
    EndpointType {
        /// The address.
        Ip "ip",
        /// The host name.
        Hostname "hostname",
        /// No address: clients use the one that they are connected to.
        UnknownEndpoint "unknown-endpoint",
    }
}

choice! {
    /// Which clients on `tls-port` must show a certificate.
    TlsAuthClients {
        /// No client needs a certificate.
        No "no",
        /// Every client needs a certificate.
        Yes "yes",
        /// No client needs a certificate, but a certificate that a client presents must be valid.
        Optional "optional",
    }
}

choice! {
    /// Which name in a client's certificate is used as the name of its ACL user.
    CertificateUser {
        /// The common name of the certificate's subject.
        CommonName "CN",
        /// A URI among the certificate's subject alternative names.
        Uri "URI",
        /// Certificates are not used to log clients in.
        Off "off",
    }
}

choice! {
    /// Which clients may use a dangerous feature, such as DEBUG, depending on where they connect from.
    AllowedFrom {
        /// No client.
        No "no",
        /// All clients.
        Yes "yes",
        /// Clients on this machine.
        Local "local",
    }
}

impl AllowedFrom {
    /// Whether a client at the address `client` is allowed. An unknown address is not local.
    pub fn allows(self, client: Option<IpAddr>) -> bool {
        self == Self::Yes || self == Self::Local && client.is_some_and(|ip| ip.to_canonical().is_loopback())
    }
}

impl MaxmemoryPolicy {
    /// Whether the policy evicts only keys that have an expiry time.
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru
                | Self::VolatileLfu
                | Self::VolatileRandom
                | Self::VolatileTtl
                | Self::VolatileLrm
        )
    }

    /// What the policy needs to know about the uses of keys.
    pub fn tracking(self) -> Tracking {
        match self {
            Self::VolatileLfu | Self::AllkeysLfu => Tracking::Frequency,
            Self::VolatileLrm | Self::AllkeysLrm => Tracking::Change,
            _ => Tracking::Access,
        }
    }
}
