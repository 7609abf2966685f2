//! Commands that read documents or describe their values.

use holdfast_json::{Budget, JsonRef, Kind, Layout, Number, Path, Step, Text, unquoted};
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use super::access::{Reading, budget_for, document, last_path, no_value, path, values};
use crate::context::{CommandResult, DataContext};
use crate::results::check_memory;

/// The maximum size in bytes of one text in a reply. A limit is needed because a path can select a value many
/// times.
const TEXT_BYTES_MAX: usize = 512 << 20;

/// The maximum total size in bytes of the paths of one JSON.GET. A parsed path takes twenty times as much
/// memory as its text.
const PATH_BYTES_MAX: usize = 1 << 20;

/// The JSON text of a reply, as a list of pieces that are joined when the reply is written.
#[derive(Default)]
struct Pieces<'d>(Vec<Piece<'d>>);

enum Piece<'d> {
    Mark(&'static str),
    Name(Text),
    Value(JsonRef<'d>),
}

impl<'d> Pieces<'d> {
    /// Adds the first of `values` if `only_first` is set, and otherwise an array of all values. Returns
    /// `false` if the first value is needed and missing.
    fn add(&mut self, values: Vec<JsonRef<'d>>, only_first: bool) -> bool {
        if only_first {
            self.0.extend(values.first().copied().map(Piece::Value));
            return !values.is_empty();
        }
        self.0.push(Piece::Mark("["));
        for (number, value) in values.into_iter().enumerate() {
            self.0.extend((number > 0).then_some(Piece::Mark(",")));
            self.0.push(Piece::Value(value));
        }
        self.0.push(Piece::Mark("]"));
        true
    }

    fn append_to(&self, out: &mut Vec<u8>) {
        let mut append = |text: &str| out.extend_from_slice(text.as_bytes());
        for piece in &self.0 {
            match piece {
                Piece::Mark(mark) => append(mark),
                Piece::Name(name) => append(name.as_str()),
                Piece::Value(value) => value.write(&mut append),
            }
        }
    }

    fn write(
        &self,
        data: &LockedSlots<'_>,
        reply: &mut ReplyWriter<'_>,
        layout: Layout<'_>,
    ) -> CommandResult {
        let too_long = || {
            CommandError::err(format_args!(
                "the JSON text of the reply would take more than {TEXT_BYTES_MAX} bytes. Select fewer values"
            ))
        };
        let bytes = self.0.iter().map(|piece| match piece {
            Piece::Mark(mark) => mark.len(),
            Piece::Name(name) => name.as_str().len(),
            Piece::Value(value) => value.text_bytes(),
        });
        let bytes = Some(bytes.sum()).filter(|bytes| *bytes <= TEXT_BYTES_MAX).ok_or_else(too_long)?;
        if [layout.indent, layout.newline, layout.space].iter().all(|space| space.is_empty()) {
            reply.bulk_in_place(bytes, |out| self.append_to(out));
            return Ok(());
        }
        check_memory(data, 2 * bytes)?;
        let mut compact = Vec::with_capacity(bytes);
        self.append_to(&mut compact);
        let bytes_max = TEXT_BYTES_MAX.min(data.memory_left() / 2);
        let text = layout.apply(&compact, bytes_max);
        reply.bulk(&text.ok_or_else(|| {
            CommandError::err(format_args!(
                "the formatted JSON text would take more than {bytes_max} bytes. Omit INDENT, NEWLINE and \
                 SPACE, or select fewer values"
            ))
        })?);
        Ok(())
    }
}

/// JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path …]
pub fn get(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let mut options = OptionReader::after(arguments, 2);
    let mut layout = Layout::default();
    let mut paths: Vec<(&[u8], Path)> = Vec::new();
    if arguments[2..].iter().map(|word| word.len() + 1).sum::<usize>() > PATH_BYTES_MAX {
        return Err(CommandError::err(format_args!(
            "the paths are too long: one command accepts at most {PATH_BYTES_MAX} bytes"
        )));
    }
    while let Some(word) = options.next_word() {
        if options.is("INDENT") {
            layout.indent = options.value()?
        } else if options.is("NEWLINE") {
            layout.newline = options.value()?
        } else if options.is("SPACE") {
            layout.space = options.value()?
        } else if options.is("NOESCAPE") {
            // NOESCAPE is accepted and ignored. It exists because older versions of Redis's JSON module
            // escaped more characters.
        } else if options.is("FORMAT") && options.remaining() > 0 {
            return Err(CommandError::err(
                "FORMAT is not supported. To read a member of that name, write $.FORMAT",
            ));
        } else {
            paths.push((word, path(word)?))
        }
    }
    let Some(root) = document(data, arguments[1])? else {
        reply.null();
        return Ok(());
    };
    let is_object = paths.len() > 1;
    let only_first = paths.iter().all(|(_, path)| path.is_legacy);
    let mut pieces = Pieces::default();
    let mut budget = budget_for(root);
    let mut named = foldhash::HashSet::default();
    pieces.0.extend(paths.is_empty().then_some(Piece::Value(root)));
    for (text, path) in paths.iter().filter(|(text, _)| !is_object || named.insert(*text)) {
        if is_object {
            let before = Piece::Mark(if pieces.0.is_empty() { "{" } else { "," });
            pieces.0.extend([
                before,
                Piece::Name(Text::string(&String::from_utf8_lossy(text))),
                Piece::Mark(":"),
            ]);
        }
        if !pieces.add(path.values(root, &mut budget).map_err(CommandError::err)?, only_first) {
            return Err(no_value(text, ""));
        }
    }
    pieces.0.extend(is_object.then_some(Piece::Mark("}")));
    pieces.write(data, reply, layout)
}

/// JSON.MGET key [key …] path
pub fn mget(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let (text, keys) = arguments[1..].split_last().expect("the arity was checked");
    let path = path(text)?;
    let mut budget = Budget::default();
    let mut granted = foldhash::HashSet::default();
    reply.array(keys.len());
    for key in keys {
        let Some(ValueRef::Json(json)) = data.get(key) else {
            reply.null();
            continue;
        };
        if granted.insert(key) {
            budget.grant(json.root());
        }
        let mut pieces = Pieces::default();
        if pieces.add(path.values(json.root(), &mut budget).map_err(CommandError::err)?, path.is_legacy) {
            pieces.write(data, reply, Layout::default())?
        } else {
            reply.null()
        }
    }
    Ok(())
}

/// JSON.TYPE key \[path\]
pub fn type_of(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let path = path(last_path(arguments)?)?;
    let values = document(data, arguments[1])?.map(|root| values(&path, root)).transpose()?;
    if reply.is_resp3() {
        reply.array(1);
    }
    match values {
        Some(values) if !path.is_legacy => {
            reply.array(values.len());
            values.iter().for_each(|value| reply.bulk(value.type_name().as_bytes()));
        }
        values => {
            reply.bulk_or_null(values.iter().flatten().next().map(|value| value.type_name().as_bytes()))
        }
    }
    Ok(())
}

/// JSON.STRLEN key \[path\]
pub fn strlen(context: &mut DataContext<'_, '_>) -> CommandResult {
    let reading =
        Reading { path: last_path(context.arguments)?, wanted: "not a string", may_be_missing: false };
    let write =
        |reply: &mut ReplyWriter<'_>, value: JsonRef<'_>| reply.count(value.string_bytes().unwrap_or(0));
    reading.reply(context, |value| value.kind() == Kind::String, write)
}

/// JSON.OBJLEN key \[path\]
pub fn objlen(context: &mut DataContext<'_, '_>) -> CommandResult {
    let reading =
        Reading { path: last_path(context.arguments)?, wanted: "not an object", may_be_missing: true };
    reading.reply(context, |value| value.kind() == Kind::Object, |reply, value| reply.count(value.count()))
}

/// JSON.OBJKEYS key \[path\]
pub fn objkeys(context: &mut DataContext<'_, '_>) -> CommandResult {
    let reading =
        Reading { path: last_path(context.arguments)?, wanted: "not an object", may_be_missing: true };
    let write = |reply: &mut ReplyWriter<'_>, value: JsonRef<'_>| {
        reply.array(value.count());
        for (step, _) in value.items() {
            let Step::Name(name) = step else { unreachable!("it is an object") };
            reply.bulk(unquoted(name).as_bytes());
        }
    };
    reading.reply(context, |value| value.kind() == Kind::Object, write)
}

/// JSON.RESP key \[path\]
pub fn resp(context: &mut DataContext<'_, '_>) -> CommandResult {
    /// A value takes at most about this many times as many bytes in RESP as in JSON.
    const GROWTH: usize = 4;
    let DataContext { arguments, data, reply, .. } = context;
    let text = last_path(arguments)?;
    let path = path(text)?;
    let Some(root) = document(data, arguments[1])? else {
        reply.null();
        return Ok(());
    };
    let mut values = values(&path, root)?;
    if path.is_legacy {
        values = vec![*values.first().ok_or_else(|| no_value(text, ""))?];
    }
    if GROWTH * values.iter().map(|value| value.text_bytes()).sum::<usize>() > TEXT_BYTES_MAX {
        return Err(CommandError::err(format_args!(
            "the reply could take more than {TEXT_BYTES_MAX} bytes. Select fewer values"
        )));
    }
    budget_for(root).spend_on(&values).map_err(CommandError::err)?;
    if !path.is_legacy {
        reply.array(values.len());
    }
    values.into_iter().for_each(|value| write_as_resp(reply, value));
    Ok(())
}

/// Writes a value with the types of RESP. An array or object becomes an array that begins with `[` or `{`.
fn write_as_resp(reply: &mut ReplyWriter<'_>, value: JsonRef<'_>) {
    match (value.kind(), value.as_number()) {
        (_, Some(Number::Float(number))) => reply.double(number),
        (_, Some(Number::Integer(number))) => match i64::try_from(number) {
            Ok(number) => reply.integer(number),
            Err(_) => reply.big_number(&number.to_string()),
        },
        (Kind::Boolean, _) => reply.simple(if value.as_bool() == Some(true) { "true" } else { "false" }),
        (kind @ (Kind::Array | Kind::Object), _) => {
            let (mark, replies_per_item) = if kind == Kind::Array { ("[", 1) } else { ("{", 2) };
            reply.array(1 + replies_per_item * value.count());
            reply.simple(mark);
            for (step, item) in value.items() {
                if let Step::Name(name) = step {
                    reply.bulk(unquoted(name).as_bytes());
                }
                write_as_resp(reply, item);
            }
        }
        (Kind::String | Kind::Null | Kind::Number, _) => {
            reply.bulk_or_null(value.as_str().as_deref().map(str::as_bytes));
        }
    }
}
