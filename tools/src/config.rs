//! `holdfast config`: shows and changes the settings of all members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use holdfast_protocol::glob;
use holdfast_server::config::{is_secret, main_name};

use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine, address_text};
use crate::print::{Colour, Painter, print_line, table};
use crate::runtime::in_parallel;

/// The timeout is long because a change of a setting waits for the metadata group, which may be electing its
/// leader.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `holdfast config`.
#[derive(Args)]
pub struct ConfigArguments {
    #[command(subcommand)]
    verb: ConfigVerb,
}

#[derive(Subcommand)]
enum ConfigVerb {
    /// Show each member's settings, where they come from, and where members differ
    Show {
        /// Names of directives, which may contain `*`. Default: all directives that are set on any member
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        node: NamedNode,
    },
    /// Store a value for all members. The value survives restarts, and overrides the configuration files
    Set {
        /// The directive
        name: String,
        /// Its value; '' for an empty one
        #[arg(required = true, allow_negative_numbers = true)]
        value: Vec<String>,
        #[command(flatten)]
        node: NamedNode,
    },
    /// Remove a stored value, so that each member's configuration file applies again
    Unset {
        /// The directive
        name: String,
        #[command(flatten)]
        node: NamedNode,
    },
}

/// One directive on one node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub(crate) struct Setting {
    /// The value in effect.
    pub value: String,
    /// `stored`, `CONFIG SET`, `file` or `default`.
    origin: String,
    /// The value from the node's configuration file or command line, if either sets this directive.
    in_file: Option<String>,
}

impl Setting {
    /// Whether the value is stored for all members.
    pub fn is_stored(&self) -> bool {
        self.origin == "stored"
    }
}

/// Reads the node's settings, by name. Secrets and directives without effect are left out.
pub(crate) fn settings_of(node: &mut NodeClient) -> Result<BTreeMap<String, Setting>> {
    let rows: Vec<(String, String, String, Option<String>)> = node.call(&["HF.CONFIG", "LIST"])?;
    Ok(rows
        .into_iter()
        .map(|(name, value, origin, in_file)| (name, Setting { value, origin, in_file }))
        .collect())
}

/// The settings of each member, by its address.
type Members = BTreeMap<String, BTreeMap<String, Setting>>;

/// Runs the subcommand.
///
/// # Errors
/// When a change is refused, or `show` cannot ask every member.
pub fn config(arguments: &ConfigArguments) -> Result<()> {
    match &arguments.verb {
        ConfigVerb::Show { names, json, node } => show(names, *json, node),
        ConfigVerb::Set { name, value, node } => change(node, "SET", name, &[value.join(" ").as_bytes()]),
        ConfigVerb::Unset { name, node } => change(node, "UNSET", name, &[]),
    }
}

/// Runs `first` at each member, and then reads the member's settings. Also returns the errors for the members
/// that could not be asked.
fn ask_all(
    node: &NamedNode,
    first: impl Fn(&mut NodeClient) -> Result<()> + Sync,
) -> Result<(Members, Vec<String>)> {
    let mut entry = node.connect()?;
    let Some(lines) = entry.members()? else {
        return Ok(([(entry.address.clone(), settings_of(&mut entry)?)].into(), Vec::new()));
    };
    let distance = entry.distance_to_tls(&lines)?;
    let ask = |line: &NodeLine| {
        let mut member = NodeClient::connect(&line.host, line.port.wrapping_add(distance), &node.login)?;
        let id: String = member.call(&["CLUSTER", "MYID"])?;
        ensure!(id == line.id, "a different node than the expected member answers at {}", member.address);
        first(&mut member)?;
        Ok((address_text(&line.host, line.port), settings_of(&mut member)?))
    };
    let answers = in_parallel(&lines, ask);
    let errors = answers.iter().filter_map(|it| Some(format!("{:#}", it.as_ref().err()?))).collect();
    Ok((answers.into_iter().flatten().collect(), errors))
}

fn show(names: &[String], is_json: bool, node: &NamedNode) -> Result<()> {
    let (mut members, errors) = ask_all(node, |_| Ok(()))?;
    ensure!(
        !members.is_empty(),
        "{}",
        errors.first().map_or("there are no members whose settings could be shown", String::as_str)
    );
    let is_wanted = |(name, setting): &(&String, &Setting)| {
        let fits = |it: &String| {
            glob::matches_ignoring_case(main_name(it).unwrap_or(it).as_bytes(), name.as_bytes())
        };
        names.iter().any(fits) || names.is_empty() && setting.origin != "default"
    };
    let wanted = BTreeSet::from_iter(members.values().flatten().filter(is_wanted).map(|it| it.0.clone()));
    ensure!(
        names.is_empty() || !wanted.is_empty(),
        "no such setting. Secrets and directives without effect are not shown"
    );
    members.values_mut().for_each(|settings| settings.retain(|name, _| wanted.contains(name)));
    print_line(if is_json { serde_json::to_string(&members)? } else { text(&members, &wanted) });
    ensure!(errors.is_empty(), "not all members are shown: {}", errors.join("; "));
    Ok(())
}

fn change(node: &NamedNode, verb: &str, name: &str, value: &[&[u8]]) -> Result<()> {
    ensure!(
        !is_secret(name),
        "this command cannot change passwords or secrets: see docs/operations/secret.md"
    );
    let name = main_name(name).with_context(|| format!("there is no directive {name}"))?;
    let send = |member: &mut NodeClient| {
        member.set_answer_timeout(TIMEOUT)?;
        member.call_with::<()>(&["HF.CONFIG", verb, name], value)
    };
    send(&mut node.connect()?)?;
    // Each member records which value of its configuration file is overridden, and answers once it has the
    // change. The members are asked one after the other, because otherwise their records would overwrite each
    // other.
    let turn = parking_lot::Mutex::new(());
    let (members, errors) = ask_all(node, |member| (turn.lock(), send(member)).1)?;
    print_line(text(&members, &[name.to_owned()].into()));
    for error in errors {
        print_line(format!(
            "warning: a member has not confirmed the change, and will receive it from the other members: {error}"
        ));
    }
    Ok(())
}

/// Formats a table with one row for each distinct value that a directive has on any member.
fn text(members: &Members, names: &BTreeSet<String>) -> String {
    let shown = |value: &str| if value.is_empty() { "\"\"".to_owned() } else { value.to_owned() };
    let mut rows = Vec::new();
    for name in names {
        let mut groups = BTreeMap::<&Setting, Vec<&str>>::new();
        for (address, own) in members.iter().filter_map(|(address, all)| Some((address, all.get(name)?))) {
            groups.entry(own).or_default().push(address);
        }
        for (Setting { value, origin, in_file }, addresses) in groups {
            let (who, colour) = if addresses.len() == members.len() {
                ("all".to_owned(), Colour::Plain)
            } else {
                (addresses.join(" "), Colour::Yellow)
            };
            let file = in_file.as_ref().filter(|it| *it != value).map(|it| format!("(file: {}) ", shown(it)));
            let lasts = if origin == "CONFIG SET" { "until a restart" } else { "" };
            // The space keeps the table from aligning numbers to the right.
            let value = format!("{} {}{lasts}", shown(value), file.unwrap_or_default());
            rows.push([name.clone(), origin.clone(), who, value].map(|cell| (cell, colour)).to_vec());
        }
    }
    table(Painter::for_stdout(), &["setting", "from", "members", "value"], &rows).trim_end().to_owned()
}
