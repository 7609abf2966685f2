//! What a node says of itself. Nothing here locks a slot, so no command waits for it, and it waits for none.

use holdfast_cluster::view::View;

use crate::commands::cluster::show;
use crate::commands::info;
use crate::health::node_line::{Fields, parse_fields};
use crate::node::Node;

/// The fields of INFO, and with a view those of CLUSTER INFO.
pub fn fields(node: &Node, view: Option<&View>) -> Fields {
    let mut fields = parse_fields(&info::without_locks(node));
    if let Some((view, cluster)) = view.zip(node.cluster.as_ref()) {
        fields.extend(parse_fields(&show::info(view, cluster)));
    }
    fields
}
