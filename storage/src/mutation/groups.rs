//! Groups of mutations, for match expressions without a wildcard. A match lists the mutations that it handles
//! individually, and covers the others by naming their groups. So a new mutation or data type does not
//! compile until every such match handles it.

/// The pattern of all mutations in these groups: `mutations_of!(Hash, Set)`.
///
/// A data type's group contains only mutations that change the value of a single key in place. A mutation
/// that replaces a value, or involves a second key, does not belong to such a group.
#[macro_export]
macro_rules! mutations_of {
    (Replacing) => { $crate::mutations_of!(@ SetString SetInteger Restore Delete) };
    (Expiry) => { $crate::mutations_of!(@ ExpireAt Persist) };
    (TwoKeys) => { $crate::mutations_of!(@ Rename Copy Move) };
    (MoreItems) => { $crate::mutations_of!(@ RestoreMore) };
    (Databases) => { $crate::mutations_of!(@ FlushSlot Database SwapDatabases) };
    (String) => { $crate::mutations_of!(@ SpliceString) };
    (Hash) => { $crate::mutations_of!(@ HashSet HashDelete FieldsExpireAt FieldsExpired) };
    (List) => {
        $crate::mutations_of!(@ ListPush ListPop ListSet ListInsert ListRemove ListRemoveEqual ListTrim)
    };
    (Set) => { $crate::mutations_of!(@ SetAdd SetRemove) };
    (SortedSet) => { $crate::mutations_of!(@ SortedSetAdd SortedSetRemove SortedSetRemoveRange) };
    (Stream) => {
        $crate::mutations_of!(@ StreamAdd StreamDelete StreamTrim StreamSet GroupSet GroupDelete
            ConsumerSet ConsumerDelete Deliver Claim Acknowledge AcknowledgeBefore Release
            IdempotencySet IdempotencyAdd IdempotencyExpired)
    };
    (Json) => { $crate::mutations_of!(@ JsonPut JsonRemove JsonSplice JsonAppend) };
    (Extension) => { $crate::mutations_of!(@ Extension) };
    (@ $($name:ident)+) => { $($crate::mutation::Mutation::$name { .. })|+ };
    ($first:ident, $($more:ident),+) => { $crate::mutations_of!($first) $(| $crate::mutations_of!($more))+ };
}
