//! The directives for passwords, users and permissions.

use super::declaration::{directives, flag, integer, row, text};
use crate::config::setting_types::AllowedFrom;
use crate::config::value_kind::ValueKind;

const CLUSTER_SECRET: &str = "nodes authenticate with cluster-secret";
const MODULES: &str = "no module can be loaded; JSON and search are built in";

directives! {
    /// The password of the user `default`, unless that user has ACL rules of its own. An empty value means no
    /// password.
    requirepass: String = text("requirepass", "").secret()
        .note("Only users who may run `ACL SETUSER` can get or set this directive and `masterauth`."),
    /// The password that is being replaced. It is valid in addition to `requirepass`.
    requirepass_previous: String = text("requirepass-previous", "").hidden()
        .note("Only in holdfast. Set it while you change the password. See \
            [secret.md](../operations/secret.md#change-the-secret-or-the-password)."),
    /// In a cluster without `cluster-secret` and `requirepass`: the password that lets a node join.
    masterauth: String = text("masterauth", "").alias("primaryauth").secret(),
    text("masteruser", "").alias("primaryuser").secret().not_needed(CLUSTER_SECRET),
    /// A file with a line for each user.
    aclfile: String = text("aclfile", "").fixed()
        .note("You can put `user` lines in the configuration file instead. Both apply only until users are \
            stored in the cluster. See [users.md](users.md#files)."),
    /// Whether this node uses the users in its own files instead of the stored users.
    users_from_file: bool = flag("users-from-file", "no").fixed()
        .note("Only in holdfast. Use it when [no password is known](../operations/runbook/locked-out.md)."),
    /// Maximum number of entries in ACL LOG.
    acllog_max_len: usize = integer("acllog-max-len", 0, i64::MAX, "128"),
    /// Whether a new user may use all channels, or none.
    acl_pubsub_default: String =
        row("acl-pubsub-default", ValueKind::OneOf(&["allchannels", "resetchannels"]), "resetchannels"),
    row("rename-command", ValueKind::Words, "").unsupported("commands cannot be renamed; use ACL rules to \
        restrict them"),
    /// Who may use DEBUG.
    enable_debug_command: AllowedFrom =
        row("enable-debug-command", ValueKind::OneOf(AllowedFrom::NAMES), "no").fixed(),
    /// Who may change the protected directives, which say where data go and how long they are kept.
    enable_protected_configs: AllowedFrom =
        row("enable-protected-configs", ValueKind::OneOf(AllowedFrom::NAMES), "local").fixed()
        .note("`local` allows clients that connect from a loopback address. Redis's default is `no`."),
    row("enable-module-command", ValueKind::OneOf(&["no", "yes", "local"]), "no").fixed().not_needed(MODULES),
    row("loadmodule", ValueKind::Words, "").unsupported(MODULES),
    flag("vset-force-single-threaded-execution", "no").not_needed("there are no vector sets"),
}
