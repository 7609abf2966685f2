//! The values that a command can return, and sort by.

use std::rc::Rc;

use holdfast_json::{Budget, Path};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use crate::cell::Cell;
use crate::document::{Document, Value};
use crate::moment::{Moment, Stop};
use crate::query::{Probe, Query};
use crate::schema::{Flag, Kind, Schema};

/// The maximum number of properties that one command may name.
pub(crate) const PROPERTIES_MAX: usize = 1024;

pub(crate) enum Property {
    Key,
    Score,
    Distance(Rc<Probe>),
    /// The first number of a numeric field.
    Number(usize),
    /// The sort key that the index stores for a SORTABLE field.
    SortKey(usize),
    /// A field of the hash.
    Field(Vec<u8>),
    /// The first value at a path in the document.
    Path(Path),
    /// The whole JSON text of the document.
    Whole,
}

impl Property {
    /// Returns the distance, field or path with this name, as a property that is read from the key's stored
    /// value.
    pub fn stored(name: &[u8], schema: &Schema, query: &Query) -> CommandResult<Self> {
        if let Some((_, probe)) = query.distances.iter().find(|(own, _)| own == name) {
            return Ok(Self::Distance(probe.clone()));
        }
        let source = schema.field(name).map_or(name, |field| schema.fields[field].source.as_bytes());
        Ok(match source {
            b"__key" => Self::Key,
            b"$" if schema.is_of_json => Self::Whole,
            _ if schema.is_of_json && (source.starts_with(b"$") || schema.field(name).is_some()) => {
                Self::Path(Path::parse(source).map_err(CommandError::err)?)
            }
            // Any other name is treated as a hash field. A JSON document has no hash fields, so the value is
            // then missing.
            _ => Self::Field(source.to_vec()),
        })
    }

    /// As [`Self::stored`], but the property is read from the index if the index stores its value. Returns
    /// `None` if `name` is neither a distance nor a field of the index.
    pub fn indexed(name: &[u8], schema: &Schema, query: &Query) -> CommandResult<Option<Self>> {
        let is_distance = query.distances.iter().any(|(own, _)| own == name);
        match schema.field(name).map(|number| (number, &schema.fields[number])) {
            None if !is_distance => Ok(None),
            Some((number, field)) if !is_distance && matches!(field.kind, Kind::Numeric) => {
                Ok(Some(Self::Number(number)))
            }
            Some((number, field)) if !is_distance && field.has(Flag::Sortable) => {
                Ok(Some(Self::SortKey(number)))
            }
            _ => Self::stored(name, schema, query).map(Some),
        }
    }

    pub fn needs_key(&self) -> bool {
        matches!(self, Self::Field(_) | Self::Path(_) | Self::Whole)
    }

    /// Returns the value of the property. `stored` is the key's value if the property [needs
    /// that](Self::needs_key).
    pub fn cell(
        &self,
        moment: &Moment<'_>,
        document: &Document,
        stored: Option<ValueRef<'_>>,
    ) -> CommandResult<Cell> {
        let now_ms = moment.evaluator.now_ms;
        let cell = match (self, stored) {
            (Self::Key, _) => Some(Cell::Text(document.key.clone())),
            (Self::Score, _) => Some(Cell::Number(moment.score(document))),
            (Self::Distance(probe), _) => moment.evaluator.distance(probe, document).map(Cell::Number),
            (Self::Number(field), _) => match document.value(*field, now_ms) {
                Value::Numbers(numbers) => numbers.first().copied().map(Cell::Number),
                _ => None,
            },
            (Self::SortKey(field), _) => document.sort_key(*field, now_ms).map(Cell::text),
            (Self::Field(name), Some(ValueRef::Hash(hash))) => {
                hash.at(now_ms).and_then(|fields| fields.get(name)).map(Cell::text)
            }
            (Self::Whole, Some(ValueRef::Json(json))) => Some(Cell::text(json.root().to_string().as_bytes())),
            (Self::Path(path), Some(ValueRef::Json(json))) => {
                let mut budget = Budget::default();
                budget.grant(json.root());
                let before = budget.steps_left();
                let values = path.values(json.root(), &mut budget).map_err(CommandError::err)?;
                moment.evaluator.work.spend(before - budget.steps_left());
                moment.evaluator.work.check()?;
                values.first().copied().map(Cell::of_json)
            }
            (Self::Field(_) | Self::Whole | Self::Path(_), _) => None,
        };
        Ok(cell.unwrap_or_default())
    }

    /// As [`Self::cell`], and reads the key if it has to.
    pub fn read(
        &self,
        moment: &Moment<'_>,
        data: &LockedSlots<'_>,
        document: &Document,
    ) -> Result<Cell, Stop> {
        if self.needs_key() {
            Ok(moment.read(data, document, |value| self.cell(moment, document, Some(value)))??)
        } else {
            Ok(self.cell(moment, document, None)?)
        }
    }
}
