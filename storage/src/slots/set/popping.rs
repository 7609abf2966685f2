//! Pops whose elements may return to their key, either because the pop is undone ([`Pop`]), or because the
//! elements are in flight, that is, their receipt is not confirmed yet ([`Ticket`]).
//!
//! One rule holds for both cases. After any operation that deletes or replaces the key as a whole, the key's
//! pops are final, which means that their elements can no longer return. This is true even if the key no
//! longer exists because its last element was popped.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_ids::{DatabaseId, Epoch};

use super::{LockedSlots, Refusal};
use crate::apply::Applied;
use crate::mutation::{Bin, DeleteReason, ListEnd, Mutation, SmallList};
use crate::mutations_of;
use crate::slots::in_flight::{self, Ticket};
use crate::slots::pops::{ListMoment, Pop, read_entry};
use crate::slots::session_notes::{NotedOutcome, SessionNote};
use crate::types::ValueRef;
use crate::types::key_hash::hash_of;

/// The most elements of a pop that one mutation carries.
const PIECE_LEN: usize = 256;
/// Approximately how many more bytes an element takes while it is in flight (popped, but not yet confirmed)
/// than in its list.
const IN_FLIGHT_BYTES: usize = 80;

fn pieces<T>(items: impl Iterator<Item = T>) -> impl Iterator<Item = SmallList<T>> {
    let mut items = items.peekable();
    std::iter::from_fn(move || items.peek().is_some().then(|| items.by_ref().take(PIECE_LEN).collect()))
}

impl LockedSlots<'_> {
    /// Announces that the next command's pop must be remembered, so that [`Self::take_pop`] can return it.
    pub fn expect_pop(&mut self) {
        self.scratch.expects_pop = true;
    }

    /// Announces that the next pop may be passed to [`Self::keep_in_flight`]. The pop is refused if there is
    /// not enough memory to keep its elements.
    pub fn expect_flight(&mut self) {
        self.scratch.expects_flight = true;
    }

    /// What the command has popped since [`Self::expect_pop`].
    pub fn take_pop(&mut self) -> Option<Pop> {
        self.scratch.expects_pop = false;
        self.scratch.expects_flight = false;
        self.scratch.pop.take()
    }

    /// Removes `count` elements from an end of a list, which must have them.
    pub fn pop_elements(&mut self, key: &[u8], end: ListEnd, count: u64) -> Result<(), Refusal> {
        if self.scratch.expects_flight
            && let Some(ValueRef::List(list)) = self.keyspace(key).peek(key, 0)
            && !self.has_memory_for(
                count as usize * ((list.memory_bytes() + list.cold_bytes()) / list.len() + IN_FLIGHT_BYTES),
            )
        {
            return Err(Refusal::NoMemory);
        }
        let mut pop = self.begin_pop(key, Some(end));
        if let (Some(pop), Some(ValueRef::List(list))) = (&mut pop, self.keyspace(key).peek(key, 0)) {
            let expiry_ms = pop.key.expiry_ms.load(Relaxed);
            let mut keep = |element: &[u8]| Pop::write_entry(&mut pop.bytes, expiry_ms, element);
            match end {
                _ if count == 1 => list.at_end(end).into_iter().for_each(keep),
                _ if count as usize > PIECE_LEN => {
                    pop.taken = Some(Box::new((expiry_ms, list.copy_end(end, count as usize))))
                }
                ListEnd::Left => list.iter().take(count as usize).for_each(|it| keep(&it)),
                ListEnd::Right => list.iter_rev().take(count as usize).for_each(|it| keep(&it)),
            }
        }
        let applied = self.mutate(&Mutation::ListPop { key: key.into(), end, count })?;
        self.scratch.pop = pop.filter(|_| applied.changed > 0);
        Ok(())
    }

    /// Like [`Self::remove_ranks`], for members that are popped and returned to a client.
    pub fn pop_members(&mut self, key: &[u8], ranks: Range<usize>) -> Result<(), Refusal> {
        let mut pop = self.begin_pop(key, None);
        if let (Some(pop), Some(ValueRef::SortedSet(set))) = (&mut pop, self.keyspace(key).peek(key, 0)) {
            let members = || set.iter_from(ranks.start).take(ranks.len());
            if ranks.len() > PIECE_LEN {
                // While a vector is reallocated, its contents are briefly in memory twice.
                pop.bytes
                    .reserve_exact(members().map(|(member, _)| size_of::<(u32, u64)>() + member.len()).sum());
            }
            members().for_each(|(member, score)| Pop::write_entry(&mut pop.bytes, score.to_bits(), member));
        }
        let applied = self.remove_ranks(key, ranks)?;
        self.scratch.pop = pop.filter(|_| applied.changed > 0);
        Ok(())
    }

    /// Removes the members with these ranks from a sorted set, which must contain them. If the members are
    /// few and short, they are logged by name instead of by rank, which is more informative for a reader of
    /// the log.
    pub fn remove_ranks(&mut self, key: &[u8], ranks: Range<usize>) -> Result<Applied, Refusal> {
        const NAMED_MAX: usize = 8;
        const NAME_BYTES_MAX: usize = 96;
        if ranks.len() <= NAMED_MAX
            && let Some(ValueRef::SortedSet(set)) = self.keyspace(key).peek(key, 0)
        {
            let name =
                |(member, _): (&[u8], f64)| (member.len() <= NAME_BYTES_MAX).then(|| member.to_vec().into());
            if let Some(members) = set.iter_from(ranks.start).take(ranks.len()).map(name).collect() {
                return self.mutate(&Mutation::SortedSetRemove { key: key.into(), members });
            }
        }
        let start = ranks.start as u64;
        let count = ranks.len() as u64;
        self.mutate(&Mutation::SortedSetRemoveRange { key: key.into(), start, count })
    }

    fn begin_pop(&mut self, key: &[u8], end: Option<ListEnd>) -> Option<Pop> {
        if !self.scratch.expects_pop || !self.database.is_selectable() {
            return None;
        }
        let database = self.database;
        let expiry_ms = self.expiry_ms(key).unwrap_or(0);
        let position = self.position_of_key(key);
        let key = self.held[position].slot.add_watcher(database).popped.enter(database, key);
        key.expiry_ms.store(expiry_ms, Relaxed);
        let made_in = self.circumstances(database);
        Some(Pop {
            number: key.next_number(),
            key,
            end,
            made_in,
            bytes: Vec::new(),
            taken: None,
            noted_for: None,
        })
    }

    /// Captures the current state of the list `key` in the selected database, for a later comparison.
    pub fn list_moment(&mut self, key: &[u8]) -> ListMoment {
        let database = self.database;
        let position = self.position_of_key(key);
        let key = self.held[position].slot.add_watcher(database).popped.enter(database, key);
        ListMoment { made_in: self.circumstances(database), removals: key.removals.load(Relaxed), key }
    }

    /// Whether it is certain that every element that has left the list since the given `ListMoment` was
    /// removed by a [`Pop`].
    pub fn has_only_popped_since(&self, ListMoment { key, made_in, removals }: &ListMoment) -> bool {
        !key.is_gone.load(Relaxed)
            && key.removals.load(Relaxed) == *removals
            && self.circumstances(key.database) == *made_in
    }

    /// See [`Pop::made_in`].
    fn circumstances(&self, database: DatabaseId) -> (Epoch, u64, u64) {
        let history_version = self.log.positions().history_version();
        (self.log.epoch().number(), history_version, self.slots.counts(database).replacements.load(Relaxed))
    }

    /// Puts the elements of a pop back, unless the pop can no longer be undone. Returns the number of
    /// elements that were put back. Selects the pop's database.
    pub fn undo(&mut self, pop: &Pop) -> Result<usize, Refusal> {
        let undone = self.put_pop_back(pop);
        if let Some(request) = pop.noted_for.filter(|_| undone != Ok(0)) {
            // After a refusal, only some of the elements may be back. Then no reply would be right.
            let outcome = if undone.is_ok() { NotedOutcome::Undone } else { NotedOutcome::Short };
            let mut key = Vec::new();
            SessionNote { request, outcome }.encode(&mut key);
            self.note_session(&key);
        }
        undone
    }

    fn put_pop_back(&mut self, pop: &Pop) -> Result<usize, Refusal> {
        let key = pop.key();
        let expiry_ms = pop.key.expiry_ms.load(Relaxed);
        if pop.key.is_gone.load(Relaxed) || pop.made_in != self.circumstances(pop.key.database) {
            return Ok(0);
        }
        self.select(pop.key.database);
        let Some(end) = pop.end else {
            let added = pop.key.added_since(pop.number);
            let put_back = |piece: SmallList<(u64, Bin<'_>)>| {
                let value = self.keyspace(key).peek(key, self.now_ms);
                let is_there = |member: &[u8]| matches!(value, Some(ValueRef::SortedSet(set)) if set.score(member).is_some());
                let missing = piece
                    .into_iter()
                    .filter(|(_, member)| !added.contains(&hash_of(member)) && !is_there(member));
                let entries = missing.map(|(score, member)| (f64::from_bits(score), member)).collect();
                self.put_back(key, expiry_ms, &Mutation::SortedSetAdd { key: key.into(), entries })
            };
            return pieces(pop.entries()).map(put_back).sum();
        };
        let put_back =
            |values| self.put_back(key, expiry_ms, &Mutation::ListPush { key: key.into(), end, values });
        pieces(pop.elements_to_return()).map(put_back).sum()
    }

    /// Applies a push or an addition, unless the key has expired or has another type. A key that is created
    /// gets the expiry time `expiry_ms`, unless that is 0.
    fn put_back(&mut self, key: &[u8], expiry_ms: u64, adding: &Mutation<'_>) -> Result<usize, Refusal> {
        let before = self.keyspace(key).peek(key, 0);
        let fits = match (before, adding) {
            _ if (1..=self.now_ms).contains(&expiry_ms) => false,
            (None, _) => true,
            (Some(ValueRef::List(_)), Mutation::ListPush { .. })
            | (Some(ValueRef::SortedSet(_)), Mutation::SortedSetAdd { .. }) => {
                !self.keyspace(key).is_expired(key, self.now_ms)
            }
            _ => false,
        };
        let is_new = before.is_none();
        let added = if fits { self.mutate(adding)?.added } else { 0 };
        if is_new && added > 0 && expiry_ms > 0 {
            self.mutate(&Mutation::ExpireAt { key: key.into(), at_ms: expiry_ms })?;
        }
        Ok(added)
    }

    /// Keeps the elements that were popped from a list until their receipt is confirmed. `numbers` is called
    /// with the count of elements, and returns the number to assign to the first element.
    pub fn keep_in_flight(
        &mut self,
        pop: &Pop,
        holder: u32,
        issuer: u32,
        numbers: impl FnOnce(u64) -> u64,
    ) -> Result<Ticket, Refusal> {
        let count = pop.entries().count() as u64;
        let is_from_right = pop.end == Some(ListEnd::Right);
        let key = pop.key().into();
        let database = pop.key.database.0;
        let ticket = Ticket { key, database, is_from_right, holder, issuer, number: numbers(count), count };
        for piece in pieces(ticket.fields().zip(pop.entries())) {
            let value =
                |(expiry_ms, element): &(u64, Bin<'_>)| [&expiry_ms.to_le_bytes()[..], element].concat();
            let pairs = piece.iter().map(|(field, entry)| (field[..].into(), value(entry).into())).collect();
            self.change_in_flight(&Mutation::HashSet { key: pop.key().into(), pairs })?;
        }
        Ok(ticket)
    }

    /// Deletes the in-flight elements of a ticket, because their client has received them.
    pub fn settle(&mut self, ticket: &Ticket) -> Result<(), Refusal> {
        pieces(ticket.fields()).try_for_each(|fields| self.settle_fields(&ticket.key, &fields))
    }

    fn settle_fields(&mut self, key: &[u8], fields: &[impl AsRef<[u8]>]) -> Result<(), Refusal> {
        let fields = fields.iter().map(|field| field.as_ref().into()).collect();
        self.change_in_flight(&Mutation::HashDelete { key: key.into(), fields })
    }

    /// Returns the elements of a ticket to their list, if they are still in flight. Returns how many are
    /// back. Selects the list's database.
    pub fn return_to_list(&mut self, ticket: &Ticket) -> Result<usize, Refusal> {
        pieces(ticket.fields().rev()).map(|fields| self.return_fields(ticket, &fields)).sum()
    }

    fn return_fields(&mut self, ticket: &Ticket, fields: &[impl AsRef<[u8]>]) -> Result<usize, Refusal> {
        let key = &*ticket.key;
        let Some(hash) = in_flight::hash_of_list(self.slot(ticket.slot()), key) else { return Ok(0) };
        let found = fields.iter().filter_map(|field| read_entry(hash.get(field.as_ref())?));
        let (expiries, values): (Vec<u64>, Vec<Bin<'_>>) =
            found.map(|(expiry_ms, element)| (expiry_ms, element.to_vec().into())).unzip();
        let Some(&expiry_ms) = expiries.first() else { return Ok(0) };
        let end = if ticket.is_from_right { ListEnd::Right } else { ListEnd::Left };
        self.select(DatabaseId(ticket.database));
        let values = values.into_iter().collect();
        let count = self.put_back(key, expiry_ms, &Mutation::ListPush { key: key.into(), end, values })?;
        self.settle_fields(key, fields)?;
        Ok(count)
    }

    fn change_in_flight(&mut self, mutation: &Mutation<'_>) -> Result<(), Refusal> {
        self.in_database(DatabaseId::IN_FLIGHT, |data| data.mutate(mutation))?;
        Ok(())
    }

    /// Makes the pops of `key` final, so that their elements can no longer return. Mutations do this
    /// automatically, so this function is for a command that deletes or replaces a key that does not exist.
    #[inline]
    pub fn make_pops_final(&mut self, key: &[u8]) -> Result<(), Refusal> {
        let position = self.position_of_key(key);
        if self.held[position].slot.may_have_watchers() && self.database.is_selectable() {
            self.forget_pops(position, key)?;
        }
        Ok(())
    }

    /// Runs `work`, which renames or copies a value to a key that does not exist. Nothing is replaced, so if
    /// earlier pops have emptied a list of that name, their elements may still be put back.
    pub fn fill_free_name(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.scratch.fills_free_name = true;
        let result = work(self);
        self.scratch.fills_free_name = false;
        result
    }

    fn forget_pops(&mut self, position: usize, key: &[u8]) -> Result<(), Refusal> {
        let database = self.database;
        let slot = &mut self.held[position].slot;
        if slot.watchers(database).is_some_and(|watchers| !watchers.popped.is_empty()) {
            slot.change_watchers(database, |watchers| watchers.popped.forget(key));
        }
        self.delete_in_flight(position, database, key)
    }

    /// Makes the pops of all keys of a database in a held slot final, so that their elements can no longer
    /// return.
    pub(super) fn make_all_pops_final(
        &mut self,
        position: usize,
        database: DatabaseId,
    ) -> Result<(), Refusal> {
        let slot = &mut self.held[position].slot;
        if !slot.may_have_watchers() || !self.may_change {
            return Ok(());
        }
        if slot.watchers(database).is_some() {
            slot.change_watchers(database, |watchers| watchers.popped.forget_all());
        }
        let mut keys = Vec::new();
        slot.keyspace(DatabaseId::IN_FLIGHT).for_each(|key, _, _| keys.push(key.to_vec()));
        keys.iter().try_for_each(|key| self.delete_in_flight(position, database, key))
    }

    fn delete_in_flight(&mut self, position: usize, database: DatabaseId, key: &[u8]) -> Result<(), Refusal> {
        let Some(hash) = in_flight::hash_of_list(&self.held[position].slot, key) else { return Ok(()) };
        let own = hash.iter().filter(|(field, _)| field.first() == Some(&database.0));
        let fields: SmallList<Bin<'_>> = own.map(|(field, _)| field.to_vec().into()).collect();
        self.change_in_flight(&if fields.len() == hash.len() {
            Mutation::Delete { key: key.into(), reason: DeleteReason::Command }
        } else {
            Mutation::HashDelete { key: key.into(), fields }
        })
    }

    /// Stores the list's expiry time with its in-flight elements, because the list may no longer exist when
    /// these elements return.
    fn set_expiry_in_flight(&mut self, position: usize, key: &[u8], expiry_ms: u64) -> Result<(), Refusal> {
        let Some(hash) = in_flight::hash_of_list(&self.held[position].slot, key) else { return Ok(()) };
        let own = hash.iter().filter(|(field, _)| field.first() == Some(&self.database.0));
        let with_expiry = |(field, value): (&[u8], &[u8])| {
            Some((field.to_vec().into(), [&expiry_ms.to_le_bytes(), read_entry(value)?.1].concat().into()))
        };
        let pairs = own.filter_map(with_expiry).collect();
        self.change_in_flight(&Mutation::HashSet { key: key.into(), pairs })
    }

    /// Updates the pops that can still be undone, according to what a command's mutation does to their keys.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub(super) fn follow_pops(&mut self, position: usize, mutation: &Mutation<'_>) -> Result<(), Refusal> {
        let Some(key) = mutation.key().filter(|_| self.database.is_selectable()) else { return Ok(()) };
        let popped = || self.held[position].slot.watchers(self.database)?.popped.get(key);
        match mutation {
            Mutation::Restore { .. } | Mutation::Copy { .. } if self.scratch.fills_free_name => {}
            Mutation::Rename { .. } if self.scratch.fills_free_name => self.forget_pops(position, key)?,
            mutations_of!(Replacing) | Mutation::Move { .. } => self.forget_pops(position, key)?,
            Mutation::Rename { to, .. } => {
                self.forget_pops(position, key)?;
                self.forget_pops(position, to)?;
            }
            Mutation::Copy { to, .. } => self.forget_pops(position, to)?,
            mutations_of!(Expiry) => {
                let expiry_ms = self.keyspace(key).expiry_ms(key).unwrap_or(0);
                popped().inspect(|popped| popped.expiry_ms.store(expiry_ms, Relaxed));
                self.set_expiry_in_flight(position, key, expiry_ms)?;
            }
            Mutation::SortedSetAdd { entries, .. } => {
                popped()
                    .inspect(|popped| entries.iter().for_each(|(_, member)| popped.note_addition(member)));
            }
            mutations_of!(List) => {
                if !self.scratch.expects_pop
                    && !matches!(mutation, Mutation::ListPush { .. } | Mutation::ListInsert { .. })
                {
                    popped().inspect(|popped| _ = popped.removals.fetch_add(1, Relaxed));
                }
            }
            Mutation::SortedSetRemove { .. }
            | Mutation::SortedSetRemoveRange { .. }
            | mutations_of!(MoreItems, Databases, String, Hash, Set, Stream, Json, Extension) => {}
        }
        Ok(())
    }
}
