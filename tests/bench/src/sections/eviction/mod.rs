//! Section about eviction: how well each policy chooses, and what a SET that evicts costs. `--rows` chooses
//! among the policies. Modules in layer order, lowest first.

/// The policies, and a server's memory limit.
mod limit;
/// Rows about the hit rate of a cache.
mod hit_rates;
/// Rows about processor time.
mod costs;

use anyhow::Result;

use super::context::SectionContext;
use crate::findings::Findings;
use crate::machine::CoreChoice;

/// Measures the policies of `--rows`, or all.
///
/// # Errors
/// When `--rows` has an unknown name, or a server fails.
pub fn policies(context: &SectionContext<'_>) -> Result<Findings> {
    let rows = Vec::from_iter(limit::all_policies().into_iter().map(|policy| (policy.name, policy)));
    let policies = Vec::from_iter(context.chosen_rows(&rows)?.into_iter().map(|(_, policy)| policy));
    let mut findings = Findings::default();
    context.on_cores(CoreChoice::BothCores, || hit_rates::measure(context, &policies, &mut findings))?;
    costs::measure(context, &policies, &mut findings)?;
    Ok(findings)
}
