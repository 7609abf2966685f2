//! The directives for client connections and TLS.

use super::declaration::{count, directives, flag, integer, memory, row, text};
use crate::config::setting_types::{CertificateUser, TlsAuthClients};
use crate::config::value_kind::ValueKind;

const ONE_CERTIFICATE: &str =
    "a node always presents tls-cert-file to other nodes, also on outgoing connections";
const CIPHERS: &str = "holdfast offers only safe ciphers";
const NO_RESUMPTION: &str = "TLS sessions are never resumed, so every connection's certificate is checked";
const TCP: &str = "clients connect by TCP or by a Unix socket";
const ACCEPTS: &str = "new connections are always accepted immediately";

directives! {
    /// The addresses to listen on. An address that begins with `-` is skipped if it is not available.
    bind: Vec<String> = row("bind", ValueKind::Words, "* -::*").protected()
        .note("With a `cluster-secret`, the bus listens on the same addresses. Without one, the bus listens \
            only on 127.0.0.1 and ::1. `CONFIG SET` changes the addresses of the client ports immediately, \
            but the bus changes only at the next start."),
    /// Without a password, only this machine's clients are served.
    protected_mode: bool = flag("protected-mode", "yes"),
    /// The port for clients. 0 means any free port.
    port: u16 = integer("port", 0, 65535, "6379").protected()
        .note("If a `tls-port` is set, or a `unixsocket` on a lone node, 0 disables this port. In Redis, 0 \
            always disables it. `CONFIG SET` \
            does not move the bus, and stores the bus's current port in `cluster-port`; `cluster-seeds` keep \
            the old port. A relative `metrics-port` changes at the next start."),
    /// Maximum number of connections that may wait to be accepted.
    tcp_backlog: u64 = count("tcp-backlog", "511").fixed(),
    /// An idle client is disconnected after this many seconds. 0 means never.
    timeout: u64 = count("timeout", "0"),
    /// The number of seconds within which a client must finish its TLS handshake, and log in if a login is
    /// required. 0 means no limit.
    login_timeout: u64 = count("login-timeout", "30").note("Only in holdfast."),
    /// The number of seconds of silence after which a TCP keepalive probe is sent. 0 disables the probes.
    tcp_keepalive: u64 = count("tcp-keepalive", "300"),
    /// Maximum number of connected clients.
    maxclients: u64 = integer("maxclients", 1, u32::MAX as i64, "10000")
        .note("The limit is lowered if the process may not open enough files, because 512 file descriptors \
            are reserved for the node itself."),
    /// Maximum length of an argument, in bytes. More than 896 MiB is never accepted.
    proto_max_bulk_len: usize =
        row("proto-max-bulk-len", ValueKind::Memory { min: 1 << 20, max: i64::MAX as u64 }, "536870912"),
    /// Maximum number of bytes that a client may send without completing a command.
    client_query_buffer_limit: usize =
        row("client-query-buffer-limit", ValueKind::Memory { min: 1 << 20, max: i64::MAX as u64 },
            "1073741824")
        .note("The limit counts all bytes that a client has sent and that have not been run yet, including \
            those that pile up while the client does not read its replies. The same limit applies to a \
            transaction's queued commands."),
    /// Limits the bytes of replies that a client may leave unread. Each class of clients has a hard limit, a
    /// soft limit, and the number of seconds for which the soft limit may be exceeded. 0 means no limit.
    client_output_buffer_limit: OutputLimits =
        row("client-output-buffer-limit", ValueKind::OutputLimits,
            "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60")
        .note("Once a client has 1 MB of unread replies, no more of its commands are run, so a higher limit \
            can be reached only by larger replies. The class `slave` has no effect, because replicas are \
            served from the log."),
    /// Maximum memory for the requests and replies of all clients. Above this limit the largest clients are
    /// disconnected. 0 means no limit.
    maxmemory_clients: MemoryShare = row("maxmemory-clients", ValueKind::MemoryOrPercent, "0"),
    /// The path of a Unix socket for clients. An empty value means that there is no such socket. A relative
    /// path begins at `dir`.
    unixsocket: String = text("unixsocket", "").fixed()
        .note("On a member of a replica set, the socket behaves like `service-port`. CLIENT LIST shows its \
            clients with the address `127.0.0.1:0` and the flag `U`."),
    /// The permissions of the Unix socket, in octal, such as 770. A client needs the permission to write.
    unixsocketperm: FileMode = row("unixsocketperm", ValueKind::FileMode, "0").fixed()
        .note("0 means that only the node's own user can connect."),
    text("unixsocketgroup", "")
        .unsupported("put the socket into a directory that has the wanted group and the set-group-ID bit"),
    count("rdma-port", "0").unsupported(TCP),
    row("rdma-bind", ValueKind::Words, "").fixed().not_needed(TCP),
    memory("rdma-rx-size", "1048576").not_needed(TCP),
    integer("rdma-completion-vector", -1, 1024, "-1").not_needed(TCP),
    flag("mptcp", "no").fixed().not_needed("connections use plain TCP"),
    flag("repl-mptcp", "no").fixed().not_needed("connections use plain TCP"),
    count("max-new-connections-per-cycle", "10").not_needed(ACCEPTS),
    count("max-new-tls-connections-per-cycle", "1").not_needed(ACCEPTS),
    /// The source address of connections to other nodes. If it is empty, the operating system chooses the
    /// address.
    bind_source_addr: Option<IpAddr> = row("bind-source-addr", ValueKind::IpAddress, "")
        .note("If this is empty and `bind` contains a single address, a cluster node uses that address. \
            While the machine lacks the address, the node cannot reach other nodes; Redis lets the system \
            choose another address in that case."),
    integer("socket-mark-id", 0, u32::MAX as i64, "0").unsupported("holdfast does not set a firewall mark \
        (SO_MARK) on its connections"),
    /// The port for TLS clients. 0 disables the port.
    tls_port: u16 = row("tls-port", ValueKind::PortOrDistance, "0").protected()
        .note("`+100` means 100 above `port`, so that several nodes can read the same file. Redis accepts \
            only a port number."),
    /// Whether the cluster sends clients to `tls-port` instead of `port`. If a certificate authority is
    /// configured, this implies `tls-replication yes`.
    tls_cluster: bool = flag("tls-cluster", "no").protected()
        .note("Nodes always use TLS between each other. Without a certificate authority, a node warns at \
            startup that the certificates of nodes are not checked; Redis does not start in that case. All \
            clients are redirected to the same kind of port (TLS or plain), whereas Redis redirects each \
            client to the kind that it uses."),
    /// Whether other nodes must present a certificate from one of the configured certificate authorities, in
    /// addition to the secret.
    tls_replication: bool = flag("tls-replication", "no").protected()
        .note("It applies to all connections between nodes, which always use TLS. See \
            [node-certificates.md](../operations/node-certificates.md)."),
    /// The node's certificate and its chain, PEM.
    tls_cert_file: String = text("tls-cert-file", "")
        .note("This file and the other TLS files are reloaded automatically within half a minute after they \
            change. Redis reloads them on CONFIG SET."),
    /// The certificate's private key, PEM.
    tls_key_file: String = text("tls-key-file", ""),
    text("tls-key-file-pass", "").secret()
        .unsupported("the key file must have no passphrase; protect it with file permissions instead"),
    text("tls-client-cert-file", "").unsupported(ONE_CERTIFICATE),
    text("tls-client-key-file", "").unsupported(ONE_CERTIFICATE),
    text("tls-client-key-file-pass", "").secret().unsupported(ONE_CERTIFICATE),
    text("tls-dh-params-file", "").fixed().not_needed("the key exchange always uses elliptic curves"),
    /// A PEM file with the certificate authorities for clients' and nodes' certificates, and with their
    /// revocation lists.
    tls_ca_cert_file: String = text("tls-ca-cert-file", "").protected(),
    /// A directory with more certificate authorities, in addition to `tls-ca-cert-file`.
    tls_ca_cert_dir: String = text("tls-ca-cert-dir", "").protected(),
    /// Which clients on `tls-port` must show a certificate.
    tls_auth_clients: TlsAuthClients =
        row("tls-auth-clients", ValueKind::OneOf(TlsAuthClients::NAMES), "yes").protected(),
    /// Which name in a client's certificate logs the client in as the ACL user with the same name.
    tls_auth_clients_user: CertificateUser =
        row("tls-auth-clients-user", ValueKind::OneOf(CertificateUser::NAMES), "off").protected()
        .note("This directive comes from Valkey. See [users.md](users.md#login-by-certificate)."),
    count("tls-auto-reload-interval", "0")
        .not_needed("TLS files are read again within half a minute after they change"),
    /// The allowed versions of TLS. An empty value means `TLSv1.2 TLSv1.3`.
    tls_protocols: Vec<String> = row("tls-protocols", ValueKind::Words, "")
        .note("Older versions of TLS are rejected."),
    text("tls-ciphers", "").unsupported(CIPHERS),
    text("tls-ciphersuites", "").unsupported(CIPHERS),
    flag("tls-prefer-server-ciphers", "no").unsupported(CIPHERS),
    flag("tls-session-caching", "yes").not_needed(NO_RESUMPTION),
    count("tls-session-cache-size", "20480").not_needed(NO_RESUMPTION),
    count("tls-session-cache-timeout", "300").not_needed(NO_RESUMPTION),
}
