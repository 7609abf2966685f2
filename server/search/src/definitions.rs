//! FORMAT: the definitions of all indexes are one JSON document, in slot 0 of [`DatabaseId::INDEXES`]. So
//! they are logged, copied and archived in order with the keys. Without an index there is no such key.
//!
//! ```text
//! {"indexes": {name: [each argument of FT.CREATE after the name]}, "aliases": {alias: name}}
//! ```

use std::borrow::Cow;

use holdfast_ids::{DatabaseId, SlotId};
use holdfast_json::{Edit, Json, JsonRef, Place, Step, Text, unquoted};
use holdfast_protocol::command_table::errors::CommandResult;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::ValueRef;

use crate::schema::Schema;

/// The key that stores the index definitions. Its hash tag puts it into slot 0.
pub(crate) const KEY: &[u8] = b"{06S}indexes";
pub(crate) const FIRST_SLOT: SlotId = SlotId::new(0).unwrap();
const EMPTY: &str = r#"{"indexes":{},"aliases":{}}"#;

/// One of the two objects in the JSON document of the definitions: the indexes or the aliases.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    Indexes,
    Aliases,
}

impl Part {
    fn step(self) -> Step<'static> {
        Step::Name(match self {
            Self::Indexes => r#""indexes""#,
            Self::Aliases => r#""aliases""#,
        })
    }
}

/// The definitions of all indexes and aliases, as of one point in time.
#[derive(Clone, Default)]
pub struct Definitions(Option<Json>);

impl Definitions {
    /// Reads the definitions from the keys that slot 0 has in [`DatabaseId::INDEXES`].
    pub fn of(keys: &Keyspace) -> Self {
        Self::of_value(keys.peek(KEY, 0))
    }

    /// Reads the definitions from the value of the key that stores them.
    pub fn of_value(value: Option<ValueRef<'_>>) -> Self {
        Self(match value {
            Some(ValueRef::Json(json)) => Some(json.clone()),
            _ => None,
        })
    }

    /// Reads the definitions for a command that may lock any slot. The command holds the lock of slot 0 from
    /// then on.
    pub(crate) fn hold(data: &mut LockedSlots<'_>) -> Self {
        assert!(data.hold(FIRST_SLOT), "a command that changes definitions may lock any slot");
        Self::of(data.slot(FIRST_SLOT).keyspace(DatabaseId::INDEXES))
    }

    /// The commands that create the same indexes and aliases on another server.
    pub fn commands(&self) -> Vec<Vec<String>> {
        let command = |verb: &str, name: Cow<'_, str>, rest: Vec<String>| {
            [vec![verb.to_owned(), name.into()], rest].concat()
        };
        let indexes =
            self.entries(Part::Indexes).map(|(name, words)| command("FT.CREATE", name, strings(words)));
        let aliases = self.aliases().map(|(alias, name)| command("FT.ALIASADD", alias, vec![name.into()]));
        indexes.chain(aliases).collect()
    }

    fn part(&self, part: Part) -> Option<JsonRef<'_>> {
        self.0.as_ref()?.root().get(part.step())
    }

    pub(crate) fn entries(&self, part: Part) -> impl Iterator<Item = (Cow<'_, str>, JsonRef<'_>)> {
        self.part(part).into_iter().flat_map(JsonRef::items).filter_map(|(step, value)| match step {
            Step::Name(name) => Some((unquoted(name), value)),
            Step::Index(_) => None,
        })
    }

    /// Each alias, and the name of its index.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
        self.entries(Part::Aliases).filter_map(|(alias, name)| Some((alias, name.as_str()?)))
    }

    pub(crate) fn get(&self, part: Part, name: &str) -> Option<JsonRef<'_>> {
        self.part(part)?.get(Step::Name(Text::string(name).as_str()))
    }

    /// The name of the index that `name` stands for if it is an alias; else `name`.
    pub(crate) fn resolve<'n>(&'n self, name: &'n str) -> Cow<'n, str> {
        self.get(Part::Aliases, name).and_then(JsonRef::as_str).unwrap_or(name.into())
    }

    /// The arguments after the name with which FT.CREATE would create this index.
    pub(crate) fn words(&self, name: &str) -> Option<Vec<String>> {
        self.get(Part::Indexes, name).map(strings)
    }

    pub(crate) fn schema(&self, name: &str) -> Option<CommandResult<Schema>> {
        let words = self.words(name)?;
        Some(Schema::parse(name, &Vec::from_iter(words.iter().map(String::as_bytes))))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, Json::text_bytes)
    }

    /// Adds or replaces an index definition or an alias. The command must have locked the definitions with
    /// [`Self::hold`].
    pub(crate) fn put(
        self,
        data: &mut LockedSlots<'_>,
        part: Part,
        name: &str,
        value: Text,
    ) -> Result<(), Refusal> {
        let empty = self.0.is_none().then(|| Text::parse(EMPTY.as_bytes()).expect("it is JSON"));
        let edits = empty.map(|empty| (Place::ROOT, empty)).into_iter().chain([(place(part, name), value)]);
        let edits = Vec::from_iter(edits.map(|(place, text)| (place, Edit::Put(Cow::Owned(text)))));
        drop(self);
        data.in_database(DatabaseId::INDEXES, |data| data.edit_json(KEY, &edits))
    }

    /// Replaces the definition of an existing index, and keeps its aliases. The index becomes the newest one,
    /// so that its new fields do not crowd keys out of other indexes.
    pub(crate) fn replace_index(
        self,
        data: &mut LockedSlots<'_>,
        name: &str,
        words: Text,
    ) -> Result<(), Refusal> {
        let edits =
            [Edit::Remove, Edit::Put(Cow::Owned(words))].map(|edit| (place(Part::Indexes, name), edit));
        drop(self);
        data.in_database(DatabaseId::INDEXES, |data| data.edit_json(KEY, &edits))
    }

    /// Removes an existing index or alias. Removing an index also removes its aliases.
    pub(crate) fn remove(self, data: &mut LockedSlots<'_>, part: Part, name: &str) -> Result<(), Refusal> {
        let is_index = matches!(part, Part::Indexes);
        if is_index && self.entries(part).count() == 1 {
            let deletion = Mutation::Delete { key: KEY.into(), reason: DeleteReason::Command };
            return data.in_database(DatabaseId::INDEXES, |data| data.mutate(&deletion).map(drop));
        }
        let aliases = self.aliases().filter(|(_, index)| is_index && index == name);
        let places = aliases.map(|(alias, _)| place(Part::Aliases, &alias)).chain([place(part, name)]);
        let edits = Vec::from_iter(places.map(|place| (place, Edit::Remove)));
        drop(self);
        data.in_database(DatabaseId::INDEXES, |data| data.edit_json(KEY, &edits))
    }
}

/// Checks that these words are a valid FT.CREATE command.
///
/// # Errors
/// The error that a node would reply with.
pub fn check_command(words: &[String]) -> CommandResult {
    Schema::parse("", &Vec::from_iter(words.iter().skip(2).map(String::as_bytes))).map(drop)
}

fn strings(array: JsonRef<'_>) -> Vec<String> {
    array.items().filter_map(|(_, word)| word.as_str().map(String::from)).collect()
}

fn place(part: Part, name: &str) -> Place {
    Place::of(&[part.step(), Step::Name(Text::string(name).as_str())])
}
