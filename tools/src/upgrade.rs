//! `holdfast upgrade finish`: lets a cluster or a lone node write the formats of its new version.

use std::io::{stdin, stdout};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Subcommand};

use crate::client::named_node::NamedNode;
use crate::print::{confirm, print_line};
use crate::status;
use crate::wait::wait_until;

/// The timeout is long because the node asks each member, and then the metadata group.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `holdfast upgrade`.
#[derive(Args)]
pub struct UpgradeArguments {
    #[command(subcommand)]
    verb: UpgradeVerb,
}

#[derive(Subcommand)]
enum UpgradeVerb {
    /// Check that all members and the standby run the new version, and enable its data formats. After this,
    /// you cannot roll back to the older version
    Finish {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        node: NamedNode,
    },
}

/// Each member's address, the format level that it writes, and the newest that it knows.
fn levels(node: &NamedNode) -> Result<Vec<(String, u64, u64)>> {
    let members = status::ask(&node.host, node.port, &node.login)?.nodes.into_iter();
    members
        .map(|member| {
            let silent =
                || format!("{} does not answer: start it, or remove it from the cluster", member.address);
            let own = member.stats.with_context(silent)?.safety;
            Ok((member.address, own.format_level, own.newest_format_level))
        })
        .collect()
}

/// Runs the subcommand.
///
/// # Errors
/// When a member or a standby is not ready; the message says which.
pub fn upgrade(
    UpgradeArguments { verb: UpgradeVerb::Finish { yes, node } }: &UpgradeArguments,
) -> Result<()> {
    let members = levels(node)?;
    let wanted = members.iter().map(|member| member.2).max().unwrap_or_default();
    // Check the versions here, because a node that runs the older version would report that there is nothing
    // to do.
    if let Some((address, ..)) = members.iter().find(|member| member.2 < wanted) {
        bail!("{address} runs an older holdfast: upgrade it first. Nothing was changed");
    }
    if members.iter().all(|member| member.1 == wanted) {
        print_line(format!(
            "There is nothing to finish: format level {wanted} is the newest that the running nodes know."
        ));
        return Ok(());
    }
    print_line("After this the older version cannot read these data, or their archive. Take a backup first.");
    confirm(*yes, &mut stdin().lock(), &mut stdout())?;
    let mut client = node.connect()?;
    client.set_answer_timeout(TIMEOUT)?;
    client.call::<()>(&["HF.FINISHUPGRADE"])?;
    let have_confirmed = || Ok(levels(node).is_ok_and(|all| all.iter().all(|member| member.1 >= wanted)));
    ensure!(
        wait_until(TIMEOUT, Duration::from_millis(100), have_confirmed)?,
        "the upgrade is finished, but not all members have confirmed the new format level. Check them with holdfast status"
    );
    print_line(format!("The upgrade is finished: format level {wanted}."));
    Ok(())
}
