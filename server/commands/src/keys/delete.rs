//! DEL UNLINK EXISTS TOUCH TYPE: whether keys exist, their types, and their deletion.

use holdfast_storage::mutation::{DeleteReason, Mutation};

use crate::context::{CommandResult, DataContext};

/// `DEL key [key …]`, and UNLINK
pub fn del(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let mut deleted = 0;
    for &key in &arguments[1..] {
        if data.touch(key).is_some() {
            data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
            deleted += 1;
        } else {
            data.make_pops_final(key)?;
        }
    }
    reply.count(deleted);
    Ok(())
}

/// `EXISTS key [key …]`; a key given twice counts twice
pub fn exists(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    reply.count(arguments[1..].iter().filter(|key| data.find(key).is_some()).count());
    Ok(())
}

/// `TOUCH key [key …]`: counts the existing keys. Looking them up with `touch` records the access.
pub fn touch(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    reply.count(arguments[1..].iter().filter(|key| data.touch(key).is_some()).count());
    Ok(())
}

/// TYPE key
pub fn type_name(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    reply.simple(data.find(arguments[1]).map_or("none", |found| found.value_type().name()));
    Ok(())
}
