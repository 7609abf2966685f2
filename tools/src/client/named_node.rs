//! How a command line specifies the node to connect to: `--node`, `--host` and `--port`, or `HOLDFAST_NODE`.

use anyhow::{Context as _, Result, bail, ensure};
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::login::Login;
use super::nodes::{NodeClient, address_text, parse_address};

/// The host and port that are used when none is given. They belong to the first node of `holdfast up`.
const DEFAULT: (&str, u16) = ("127.0.0.1", 7000);
/// The default port for a URL without a port.
const URL_PORT: u16 = 6379;
/// The environment variable that specifies the node when the command line does not.
const VARIABLE: &str = "HOLDFAST_NODE";

/// The options as they are typed.
#[derive(Args)]
struct Typed {
    /// The node to ask: HOST:PORT, redis://[USER:PASSWORD@]HOST:PORT, or rediss://… for TLS. Any node and any
    /// of its ports will do. Default: HOLDFAST_NODE, else 127.0.0.1:7000
    #[arg(long, id = "named_node", value_name = "HOST:PORT", conflicts_with_all = ["host", "port"], help_heading = "Node")]
    #[allow(rustdoc::broken_intra_doc_links, reason = "the comment is clap's help text")]
    node: Option<String>,
    /// Instead of --node: its host
    #[arg(long, help_heading = "Node")]
    host: Option<String>,
    /// Instead of --node: its port
    #[arg(long, short, help_heading = "Node")]
    port: Option<u16>,
    #[command(flatten)]
    login: Login,
}

/// The node that a command connects to, and the login for that node.
#[derive(Clone, Debug)]
pub struct NamedNode {
    /// The host, without the brackets of an IPv6 address.
    pub host: String,
    /// Any of the node's ports.
    pub port: u16,
    /// The login options, together with those from a URL.
    pub login: Login,
    /// The database that a URL names.
    pub database: Option<u32>,
    /// Whether the node was given on the command line itself.
    pub is_typed: bool,
}

impl Default for NamedNode {
    fn default() -> Self {
        Self {
            host: DEFAULT.0.into(),
            port: DEFAULT.1,
            login: Login::default(),
            database: None,
            is_typed: false,
        }
    }
}

impl NamedNode {
    /// Reads `HOST:PORT` or `redis[s]://[USER[:PASSWORD]@]HOST[:PORT][/DATABASE]`.
    ///
    /// # Errors
    /// When the text is invalid. The error never quotes a password from the text.
    pub fn parse(text: &str, mut login: Login) -> Result<Self> {
        let (scheme, rest) = login.take_from_url(text);
        ensure!(
            ["", "redis", "rediss"].contains(&scheme),
            "{scheme}:// does not name a node: write HOST:PORT, redis://HOST:PORT or rediss://HOST:PORT"
        );
        ensure!(
            !rest.contains('?'),
            "?options are not supported in this URL: use the options that --help lists under Login"
        );
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        let database = Some(path).filter(|path| !path.is_empty()).map(str::parse).transpose();
        let database = database.ok().context("only the number of a database may follow the / of a URL")?;
        let has_port = address.contains(':') && !address.ends_with(']');
        let (host, port) = match (has_port, scheme) {
            // If the host was forgotten, the password is in the position of the port.
            (true, _) => parse_address(address).ok().context("the address is not HOST:PORT")?,
            (false, "") if address.parse::<u16>().is_ok() => {
                bail!("{address} lacks a host: write {}:{address}", DEFAULT.0)
            }
            (false, "") => bail!("{address:?} lacks a port: write {address}:{}, for example", DEFAULT.1),
            (false, _) => parse_address(&format!("{address}:{URL_PORT}"))?,
        };
        ensure!(!host.is_empty(), "{address} lacks a host: write {}:{port}", DEFAULT.0);
        Ok(Self { host, port, login, database, is_typed: true })
    }

    fn of(Typed { node, host, port, login }: Typed, variable: Option<String>) -> Result<Self> {
        let at = |host: &str, login| {
            let host = host.trim_matches(['[', ']']).to_owned();
            let port = port.unwrap_or(DEFAULT.1);
            Self { host, port, login, database: None, is_typed: true }
        };
        // An IPv6 address has more than one colon.
        let has_port =
            |host: &str| host.matches(':').count() == 1 || host.contains("]:") || host.contains("://");
        match (node, host, variable.filter(|text| !text.is_empty())) {
            (Some(node), ..) => Self::parse(&node, login).context("--node"),
            (None, Some(host), _) if has_port(&host) => {
                ensure!(port.is_none(), "--host already includes a port: leave out --port");
                Self::parse(&host, login).context("--host")
            }
            (None, Some(host), _) => Ok(at(&host, login)),
            (None, None, _) if port.is_some() => Ok(at(DEFAULT.0, login)),
            (None, None, Some(text)) => {
                Ok(Self { is_typed: false, ..Self::parse(&text, login).context(VARIABLE)? })
            }
            (None, None, None) => Ok(Self { login, ..Self::default() }),
        }
    }

    /// `HOST:PORT`, as it was named.
    pub fn address(&self) -> String {
        address_text(&self.host, self.port)
    }

    /// Connects to a member's own port, for commands about nodes.
    ///
    /// # Errors
    /// When the node does not answer.
    pub fn connect(&self) -> Result<NodeClient> {
        NodeClient::connect(&self.host, self.port, &self.login)?.at_own_port(&self.login)
    }

    /// The address to use for commands about data. A `service-port` is kept, because it may be the only port
    /// that this machine can reach. A `sentinel-port` is replaced by the member's own data port.
    ///
    /// # Errors
    /// When the node does not answer.
    pub fn data_address(&self) -> Result<String> {
        let port = NodeClient::connect(&self.host, self.port, &self.login)?.port_behind_sentinel()?;
        Ok(address_text(&self.host, port.unwrap_or(self.port)))
    }
}

impl Args for NamedNode {
    fn augment_args(command: Command) -> Command {
        Typed::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Typed::augment_args_for_update(command)
    }
}

impl FromArgMatches for NamedNode {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Self::of(Typed::from_arg_matches(matches)?, std::env::var(VARIABLE).ok())
            .map_err(|error| clap::Error::raw(ErrorKind::ValueValidation, format!("{error:#}\n")))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|named| *self = named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(line: &str, variable: &str) -> Result<NamedNode> {
        let command = Typed::augment_args(Command::new("x").no_binary_name(true));
        let typed = Typed::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)?;
        NamedNode::of(typed, Some(variable.to_owned()))
    }

    #[test]
    fn each_way_to_name_a_node_gives_its_address() {
        for (line, variable, address) in [
            ("", "", "127.0.0.1:7000"),
            ("", "a:1", "a:1"),
            ("--node b:2", "a:1", "b:2"),
            ("--node redis://b", "", "b:6379"),
            ("--node redis://[::1]/0", "", "[::1]:6379"),
            ("--host b", "a:1", "b:7000"),
            ("--host b:2", "", "b:2"),
            ("--host ::1 -p 2", "", "[::1]:2"),
            ("--port 2", "a:1", "127.0.0.1:2"),
        ] {
            assert_eq!(named(line, variable).unwrap().address(), address, "{line}");
        }
    }

    #[test]
    fn the_login_of_the_variable_is_not_sent_to_another_node() {
        let url = "rediss://app:a%40b@a:1/3";
        let node = named("", url).unwrap();
        assert_eq!(node.login.auth_command(), Some(vec!["AUTH", "app", "a@b"]));
        assert!(node.login.uses_tls() && node.database == Some(3) && !node.is_typed);
        let other = named("--node b:2", url).unwrap().login;
        assert!(other.auth_command().is_none() && !other.uses_tls());
    }

    #[test]
    fn a_wrong_name_gets_a_hint_without_its_password() {
        for (node, hint) in [
            ("7000", "127.0.0.1:7000"),
            ("db1", "db1:7000"),
            ("redis://app:hunter2", "HOST:PORT"),
            ("http://:hunter2@a:1", "redis://"),
            ("redis://:hunter2@a:1/x", "database"),
            ("redis://a:1?password=hunter2", "Login"),
            ("redis://:hunter2@a:99999", "HOST:PORT"),
        ] {
            let error = format!("{:#}", named(&format!("--node {node}"), "").unwrap_err());
            assert!(error.contains(hint) && !error.contains("hunter2"), "{error}");
        }
    }
}
