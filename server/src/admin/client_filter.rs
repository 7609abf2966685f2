//! The filters of CLIENT LIST and CLIENT KILL, as in Valkey 9.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;

use super::context::NodeContext;
use crate::client::clients::ClientInfo;
use crate::node::Node;

/// The flags that a filter may name. holdfast only ever sets the subset in [`ClientInfo::flags`].
const FLAGS: &str = "ABEIMNOPRSTUbcdeirtux";
/// The capabilities that a filter may name; see [`ClientInfo::capabilities`].
const CAPABILITIES: &str = "r";

/// Whether a client meets a condition at this time (wall clock, ms).
type Condition<'a> = Box<dyn Fn(&ClientInfo, u64) -> bool + 'a>;

/// Selects the clients that meet all conditions.
#[derive(Default)]
pub struct ClientFilter<'a> {
    /// Keyed by the option's name in upper case. If an option is repeated, the last one wins.
    conditions: BTreeMap<String, Condition<'a>>,
    /// The client ids to select. An empty set selects any id.
    ids: BTreeSet<u64>,
    not_ids: BTreeSet<u64>,
    skips_caller: Option<bool>,
}

impl<'a> ClientFilter<'a> {
    /// Reads options and their values.
    ///
    /// # Errors
    /// The error for the first invalid option.
    pub fn parse(mut args: &[&'a [u8]], node: &Node) -> CommandResult<Self> {
        let mut filter = Self::default();
        while let [option, value, rest @ ..] = args {
            let option = String::from_utf8_lossy(option).to_ascii_uppercase();
            args = rest;
            match option.as_str() {
                "ID" | "NOT-ID" => {
                    let ids = if option == "ID" { &mut filter.ids } else { &mut filter.not_ids };
                    let more = rest.iter().take_while(|word| integer(word).is_ok()).count();
                    for word in std::iter::once(value).chain(&rest[..more]) {
                        let id = integer(word).ok().filter(|id| *id > 0);
                        ids.insert(
                            id.ok_or_else(|| CommandError::err("client-id should be greater than 0"))? as u64,
                        );
                    }
                    args = &rest[more..];
                }
                "SKIPME" if value.eq_ignore_ascii_case(b"yes") => filter.skips_caller = Some(true),
                "SKIPME" if value.eq_ignore_ascii_case(b"no") => filter.skips_caller = Some(false),
                _ => {
                    let condition = condition(&option, value, node)?;
                    filter.conditions.insert(option, condition);
                }
            }
        }
        if args.is_empty() { Ok(filter) } else { Err(CommandError::Syntax) }
    }

    /// The connected clients that match. `skips_caller` applies if SKIPME is not given.
    pub fn choose(&self, context: &NodeContext<'_, '_, '_>, skips_caller: bool) -> Vec<Arc<ClientInfo>> {
        let skipped = self.skips_caller.unwrap_or(skips_caller).then_some(context.session.info.id);
        let now_ms = context.call.data.now_ms();
        let mut clients = context.node.clients.all();
        clients.retain(|client| {
            Some(client.id) != skipped
                && (self.ids.is_empty() || self.ids.contains(&client.id))
                && !self.not_ids.contains(&client.id)
                && self.conditions.values().all(|is_met| is_met(client, now_ms))
        });
        clients
    }
}

/// Reads an option that has one value.
fn condition<'a>(option: &str, value: &'a [u8], node: &Node) -> CommandResult<Condition<'a>> {
    let (name, is_wanted) = option.strip_prefix("NOT-").map_or((option, true), |name| (name, false));
    let shown = || String::from_utf8_lossy(value);
    // An empty name does not match unnamed clients.
    let is_named = move |name: &[u8]| !name.is_empty() && name == value;
    let letters = |known: &str, what: &str| {
        if !value.iter().all(|letter| known.as_bytes().contains(letter)) {
            let filter = if is_wanted { "provided" } else { option };
            return Err(CommandError::err(format!(
                "Unknown {what} found in the {filter} filter: {}",
                shown()
            )));
        }
        let wanted: Vec<char> = known.chars().filter(|letter| value.contains(&(*letter as u8))).collect();
        Ok(move |has: &str| wanted.iter().all(|letter| has.contains(*letter)))
    };
    let is_met: Condition<'a> = match name {
        "MAXAGE" if is_wanted => {
            let age_ms = seconds_as_ms(value, "maxage")?;
            Box::new(move |client, now_ms| now_ms.saturating_sub(client.connected_at_ms) >= age_ms)
        }
        "IDLE" if is_wanted => {
            let idle_ms = seconds_as_ms(value, "idle")?;
            Box::new(move |client, now_ms| {
                now_ms.saturating_sub(client.last_command_at_ms.load(Relaxed)) >= idle_ms
            })
        }
        "TYPE" => match value.to_ascii_lowercase().as_slice() {
            b"normal" => Box::new(|client, _| !client.is_subscriber()),
            b"pubsub" => Box::new(|client, _| client.is_subscriber()),
            // Masters and replicas connect through the bus, so no client has these types.
            b"master" | b"primary" | b"replica" | b"slave" => Box::new(|_, _| false),
            _ => return Err(CommandError::err(format!("Unknown client type '{}'", shown()))),
        },
        "USER" if node.users.table().get(value).is_some() => {
            Box::new(move |client, _| client.user.get().as_bytes() == value)
        }
        "USER" => return Err(CommandError::err(format!("No such user '{}'", shown()))),
        "ADDR" => Box::new(move |client, _| client.address.to_string().as_bytes() == value),
        "LADDR" => Box::new(move |client, _| client.local_address.to_string().as_bytes() == value),
        "IP" => Box::new(move |client, _| client.address.ip().to_string().as_bytes() == value),
        "NAME" => Box::new(move |client, _| is_named(&client.name.get())),
        "LIB-NAME" => Box::new(move |client, _| is_named(&client.library.name.get())),
        "LIB-VER" => Box::new(move |client, _| is_named(&client.library.version.get())),
        "FLAGS" => {
            let has_all = letters(FLAGS, "flags")?;
            Box::new(move |client, _| has_all(&client.flags()))
        }
        "CAPA" => {
            let has_all = letters(CAPABILITIES, "capa")?;
            Box::new(move |client, _| has_all(client.capabilities()))
        }
        "DB" => {
            let number = number(value, option)?;
            let last = i64::from(node.databases.count) - 1;
            if !(0..=last).contains(&number) {
                return Err(CommandError::err(format!("{option} number should be between 0 and {last}")));
            }
            Box::new(move |client, _| i64::from(client.options.database.load(Relaxed)) == number)
        }
        _ => return Err(CommandError::Syntax),
    };
    Ok(Box::new(move |client, now_ms| is_met(client, now_ms) == is_wanted))
}

fn seconds_as_ms(word: &[u8], what: &str) -> CommandResult<u64> {
    match number(word, what)? {
        seconds @ 1.. => Ok((seconds as u64).saturating_mul(1000)),
        _ => Err(CommandError::err(format!("{what} should be greater than 0"))),
    }
}

fn number(word: &[u8], what: &str) -> CommandResult<i64> {
    integer(word).map_err(|_| CommandError::err(format!("{what} is not an integer or out of range")))
}

#[cfg(test)]
mod tests {
    use crate::node::testing::{TestClient, TestNode};
    use crate::request::Outcome;

    /// Client 1 has default settings, client 2 has set every attribute it can, and client 3 has been idle
    /// since 1970.
    fn clients(test: &TestNode) -> [TestClient; 2] {
        let (plain, mut other) = (test.client(), test.client());
        for command in [
            "CLIENT SETNAME two",
            "CLIENT SETINFO LIB-NAME lib",
            "CLIENT SETINFO LIB-VER 1.0",
            "CLIENT CAPA unknown redirect",
            "CLIENT NO-TOUCH ON",
            "CLIENT TRACKING ON",
            "SELECT 3",
        ] {
            assert_eq!(other.call(command), "OK", "{command}");
        }
        test.node.clients.connect(([10, 0, 0, 3], 33).into(), ([10, 0, 0, 9], 99).into(), 0);
        [plain, other]
    }

    #[test]
    fn client_list_shows_the_clients_that_meet_all_filters() {
        let test = TestNode::standalone();
        let [mut plain, _other] = clients(&test);
        for (filters, expected) in [
            ("ID 3 1 TYPE normal", "1 3"),
            ("NOT-ID 1 not-id 3", "2"),
            ("SKIPME yes", "2 3"),
            ("MAXAGE 86400", "3"),
            ("IDLE 86400", "3"),
            ("MAXAGE 9223372036854775807", ""),
            ("TYPE primary", ""),
            ("TYPE pubsub TYPE normal", "1 2 3"),
            ("NOT-TYPE pubsub USER default", "1 2 3"),
            ("NOT-USER default", ""),
            ("ADDR 10.0.0.3:33", "3"),
            ("NOT-LADDR 10.0.0.9:99", "1 2"),
            ("IP 10.0.0.3", "3"),
            ("IP 10.0.0", ""),
            ("NAME two", "2"),
            ("NOT-NAME two NOT-IP 10.0.0.3", "1"),
            ("LIB-NAME lib LIB-VER 1.0", "2"),
            ("LIB-NAME 1.0", ""),
            ("FLAGS Tt", "2"),
            ("FLAGS Tr", ""),
            ("NOT-FLAGS N", "2"),
            ("CAPA r", "2"),
            ("NOT-DB 3", "1 3"),
        ] {
            let list = plain.call(&format!("CLIENT LIST {filters}"));
            let ids: Vec<&str> = list.split("id=").skip(1).map(|line| &line[..1]).collect();
            assert_eq!(ids.join(" "), expected, "{filters}");
        }
    }

    #[test]
    fn client_kill_spares_its_caller_unless_told_otherwise() {
        let test = TestNode::standalone();
        let [mut plain, _other] = clients(&test);
        assert_eq!(plain.call("CLIENT KILL MAXAGE 86400"), "1");
        assert_eq!(plain.call("CLIENT KILL DB 0"), "0");
        assert_eq!(test.node.clients.all().len(), 2);
        assert!(matches!(plain.request("CLIENT KILL DB 0 SKIPME no"), Outcome::Close));
    }

    #[test]
    fn a_bad_filter_is_refused_by_both_commands() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for (filters, expected) in [
            ("ID 1 0", "client-id should be greater than 0"),
            ("ID 1 x", "syntax error"),
            ("MAXAGE 0", "maxage should be greater than 0"),
            ("NOT-MAXAGE 1", "syntax error"),
            ("IDLE x", "idle is not an integer or out of range"),
            ("FLAGS Q", "Unknown flags found in the provided filter: Q"),
            ("NOT-CAPA z", "Unknown capa found in the NOT-CAPA filter: z"),
            ("NOT-DB 16", "NOT-DB number should be between 0 and 15"),
            ("USER x", "No such user 'x'"),
            ("SKIPME x", "syntax error"),
        ] {
            for command in ["LIST", "KILL"] {
                assert_eq!(client.call(&format!("CLIENT {command} {filters}")), format!("ERR {expected}"));
            }
        }
    }
}
