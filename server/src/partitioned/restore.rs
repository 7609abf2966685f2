//! HF.ZRESTORE: restores a partitioned sorted set from the backups of the shards. `holdfast import` first
//! sends the key's directory, which is in one shard's backup, then the members of each part, which are spread
//! over all backups. A part is opened once it contains all its members. A part that is already open stays as
//! it is, unless it is to be replaced, so an import can be repeated.

use std::rc::Rc;
use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_commands::partitioned_set::{Directory, PART_COUNT};
use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::CommandError;
use holdfast_protocol::command_table::arguments::{is, within};

use super::ask::{Ask, Masters};
use super::commands::check_length;
use super::coordinator::{Caller, Coordinator};
use super::lifetime::{check_name, check_support, close_parts, name_set, open_parts};
use crate::admin::context::Next;
use crate::client::session::Session;
use crate::node::Node;

/// What a request does.
#[derive(Debug)]
pub(super) enum Step {
    /// `DIRECTORY directory`: the key gets this directory, if it does not exist.
    Name(Directory),
    /// `PART number …`: a step of HF.PART FILL, with its arguments.
    Load { directory: Directory, part: usize, args: Vec<Vec<u8>> },
    /// `ACCEPTLOSS`: parts that are missing from all backups are opened as empty parts.
    OpenRest(Directory),
}

impl Step {
    /// Parses the arguments after the key. `present` is the directory that the key has.
    pub(super) fn parse(args: &[&[u8]], present: Option<Directory>) -> CommandResult<Self> {
        let known = || {
            // An alias cannot be restored by itself, because the set does not depend on the alias.
            present.filter(|directory| !directory.is_alias).ok_or(CommandError::Text(
                "ERR the key is not the original name of a partitioned sorted set: use the original key, not an alias".into(),
            ))
        };
        match args {
            [option, directory] if is(option, "DIRECTORY") => {
                let directory = Directory::for_member(directory).ok_or(CommandError::Syntax)?;
                if directory.parts > PART_COUNT {
                    // The limit exists because a node holds the answers of all parts in memory.
                    return Err(CommandError::Text(
                        format!("ERR a partitioned sorted set has at most {PART_COUNT} parts").into(),
                    ));
                }
                Ok(Self::Name(directory))
            }
            [option, number, step @ ..] if is(option, "PART") => {
                let directory = known()?;
                let part = within(number, 0..=directory.parts as i64 - 1)? as usize;
                if !fits(directory, part, step) {
                    return Err(CommandError::Text(
                        "ERR a member belongs to another part of this set".into(),
                    ));
                }
                Ok(Self::Load { directory, part, args: step.iter().map(|word| word.to_vec()).collect() })
            }
            [option] if is(option, "ACCEPTLOSS") => known().map(Self::OpenRest),
            _ => Err(CommandError::Syntax),
        }
    }

    /// Carries the step out.
    pub(super) async fn run(self, masters: &impl Masters, database: DatabaseId, key: &[u8]) -> CommandResult {
        let directory = match self {
            Self::Name(directory) => return name_set(masters, database, key, directory).await,
            Self::Load { directory, part, mut args } => {
                if matches!(&args[..], [step, option] if is(step, "BEGIN") && is(option, "REPLACE")) {
                    close_parts(masters, directory, part..part + 1).await?;
                    args.pop();
                }
                let name = [&b"HF.PART"[..], b"FILL", &directory.open_key(part)].map(<[u8]>::to_vec);
                masters.ask_one(Ask::creating(directory.slot(part), &[&name[..], &args].concat())).await?;
                directory
            }
            Self::OpenRest(directory) => {
                open_parts(masters, directory).await?;
                directory
            }
        };
        // Cleans up the parts if the set was deleted meanwhile.
        check_name(masters, database, key, directory).await
    }
}

/// Whether all members that a step of HF.PART FILL adds belong to this part. ZSCORE would not find a member
/// in the wrong part, and ZPOPMIN would retry for ever.
fn fits(directory: Directory, part: usize, step: &[&[u8]]) -> bool {
    match step {
        [name, pairs @ ..] if is(name, "ADD") => {
            pairs.iter().skip(1).step_by(2).all(|member| directory.part_of(member) == part)
        }
        _ => true,
    }
}

/// HF.ZRESTORE key DIRECTORY directory | PART number step | ACCEPTLOSS
///
/// # Errors
/// The same errors as HF.ZPARTITION, and an error when the key is not a partitioned sorted set.
pub fn command(
    node: &Arc<Node>,
    session: &Session,
    context: &mut DataContext<'_, '_>,
    coordinator: &Rc<Coordinator>,
) -> CommandResult<Next> {
    check_length(context.arguments)?;
    check_support(node)?;
    let DataContext { arguments, data, .. } = context;
    let key = arguments[1].to_vec();
    let database = data.database();
    let step = Step::parse(&arguments[2..], Directory::from_value(data.peek(&key)))?;
    let masters = Caller::new(node.clone(), coordinator.clone());
    Ok(Next::ok_later(session.protocol, async move { step.run(&masters, database, &key).await }))
}
