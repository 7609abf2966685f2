//! Generates the command table from `src/command_table/rows/`, which has one file per group of commands, and
//! from the file `commands.json` of each extension type, whose folder names its group and its ACL category.
//! [`Row`] is the file format; a command's `function` is its handler. The generator adds the ACL categories
//! that the flags imply, and the key positions for clients that cannot read key specifications.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Formatter};
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde::Deserialize;

const ROWS: &str = "src/command_table/rows";
const EXTENSION_TYPES: &str = "../../types";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={ROWS}");
    println!("cargo::rerun-if-changed={EXTENSION_TYPES}");
    if let Err(error) = make_table() {
        println!("cargo::error={error}");
    }
}

/// A command, or a subcommand, as its file describes it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    function: Option<String>,
    arity: i32,
    #[serde(default)]
    command_flags: Vec<String>,
    #[serde(default)]
    acl_categories: Vec<String>,
    #[serde(default)]
    command_tips: Vec<String>,
    #[serde(default)]
    key_specs: Vec<KeySpec>,
    summary: String,
    since: String,
    #[serde(default)]
    doc_flags: Vec<String>,
    deprecated_since: Option<String>,
    replaced_by: Option<String>,
    #[serde(default)]
    grows_with: Vec<String>,
    #[serde(default)]
    arguments: Vec<Argument>,
    #[serde(default)]
    subcommands: BTreeMap<String, Row>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeySpec {
    flags: Vec<String>,
    begin_search: Begin,
    find_keys: Find,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
enum Begin {
    Index { pos: i32 },
    Keyword { keyword: String, startfrom: i32 },
    Unknown,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
enum Find {
    Range { lastkey: i32, step: i32, limit: i32 },
    KeyNum { keynumidx: i32, firstkey: i32, step: i32 },
    Command,
    Unknown,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Argument {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    key_spec_index: Option<i64>,
    token: Option<String>,
    since: Option<String>,
    deprecated_since: Option<String>,
    #[serde(default)]
    optional: bool,
    #[serde(default)]
    multiple: bool,
    #[serde(default)]
    multiple_token: bool,
    #[serde(default)]
    arguments: Vec<Argument>,
}

/// A file with the rows of one group of commands.
struct Group {
    name: String,
    path: PathBuf,
}

/// The entries of a folder, in the order of their names. Each is named by its file name without extension.
fn groups_in(folder: &str) -> Result<Vec<Group>, String> {
    let mut groups = Vec::new();
    for entry in fs::read_dir(folder).map_err(|error| format!("{folder}: {error}"))? {
        let path = entry.map_err(|error| format!("{folder}: {error}"))?.path();
        groups
            .push(Group { name: path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), path });
    }
    groups.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(groups)
}

/// Writes three files of Rust: the names and the rows, for `command_table/table.rs`, the ACL categories of
/// the extension types, for `command_table/spec.rs`, and the handlers, for `dispatch.rs`.
fn make_table() -> Result<(), String> {
    let mut commands = BTreeMap::new();
    let mut groups = groups_in(ROWS)?;
    let mut categories = String::new();
    for Group { name, path } in groups_in(EXTENSION_TYPES)?.into_iter().filter(|it| it.path.is_dir()) {
        categories += &format!("{} \"@{name}\", ", camel(&name));
        groups.push(Group { name, path: path.join("commands.json") });
    }
    for group @ Group { path, .. } in &groups {
        let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let rows: BTreeMap<String, Row> =
            serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        for (name, row) in rows {
            let Some(handler) = row.function.clone() else {
                return Err(format!(
                    "{}: {name} lacks \"function\": its handler, as \"Data(strings::get)\" (server/src/call/dispatch.rs lists the kinds)",
                    path.display()
                ));
            };
            let handler =
                format!("$each!({handler}), // the function of {name} in server/protocol/{}", path.display());
            let name = name.to_lowercase();
            let spec = spec(&name, group, &row);
            if commands.insert(name.clone(), (spec, handler)).is_some() {
                return Err(format!("{}: {name} is described twice", path.display()));
            }
        }
    }
    let ids: Vec<_> = commands.keys().map(|name| camel(name)).collect();
    let members = commands.keys().zip(&ids);
    let members: String =
        members.map(|(name, id)| format!("    /// {}\n    {id},\n", name.to_uppercase())).collect();
    let specs: String = commands.values().map(|(spec, _)| format!("    {spec},\n")).collect();
    let handlers: String = commands.values().map(|(_, handler)| format!("    {handler}\n")).collect();
    let table = format!(
        "/// One per command, in the order of their names. A container's subcommands share its id.\n\
         #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]\n\
         pub enum CommandId {{\n{members}}}\n\n\
         const IDS: &[CommandId] = &[CommandId::{}];\n\n\
         pub(super) static COMMANDS: &[CommandSpec] = &[\n{specs}];\n",
        ids.join(", CommandId::")
    );
    let folder = env::var("OUT_DIR").map_err(|error| error.to_string())?;
    let write = |name: &str, text: String| {
        fs::write(Path::new(&folder).join(name), text).map_err(|error| format!("{name}: {error}"))
    };
    write("commands.rs", table)?;
    write(
        "categories.rs",
        format!(
            "macro_rules! with_extension_types {{ ($(#[$meta:meta])* $kind:ident {{ $($members:tt)* }}) => {{\n\
             named! {{ $(#[$meta])* $kind {{ $($members)* {categories}}} }} }} }}\n"
        ),
    )?;
    write(
        "handlers.rs",
        format!(
            "/// Expands to an array in the order of `CommandId`, with `$each!(…)` around each row's `function`.\n\
         #[macro_export]\nmacro_rules! handlers {{ ($each:ident) => {{ [\n{handlers}] }} }}\n"
        ),
    )
}

/// The Rust expression for a row. When a name in a row is wrong, the compiler shows only one generated line,
/// so the lines with such names end in a comment that names the row's source file.
fn spec(name: &str, group: &Group, row: &Row) -> String {
    let ([first_key, last_key, key_step], lacks_keys) = key_range(&row.key_specs);
    let mut flags = row.command_flags.clone();
    flags.extend(lacks_keys.then(|| "MOVABLE_KEYS".to_owned()));
    let has_one_key = first_key == 1 && last_key == 1 && key_step > 0 && !lacks_keys && row.arity.abs() > 1;
    flags.extend(has_one_key.then(|| "ONE_KEY".to_owned()));
    let mut categories = row.acl_categories.clone();
    categories.extend(implied_categories(row).map(str::to_owned));
    let lower = |words: &[String]| words.iter().map(|word| word.to_lowercase()).collect::<Vec<_>>();
    let subcommands: String = row
        .subcommands
        .iter()
        .map(|(sub, row)| format!("{}, ", spec(&format!("{name}|{}", sub.to_lowercase()), group, row)))
        .collect();
    let place = format!("// {} in server/protocol/{}\n", name.to_uppercase(), group.path.display());
    let group = &group.name;
    let keys: Vec<_> = row.key_specs.iter().map(|spec| key_spec(spec, &place)).collect();
    format!(
        "CommandSpec {{ name: {name:?}, arity: {}, first_key: {first_key}, last_key: {last_key}, key_step: {key_step},\n\
         flags: flags({}), {place}categories: categories({}), {place}tips: &{:?}, key_specs: &[{}], \
         documentation: &Documentation {{ summary: {:?}, since: {:?}, group: {group:?}, flags: &{:?}, \
         deprecated_since: {:?}, replaced_by: {:?}, grows_with: &{:?}, arguments: &{:?} }}, subcommands: &[{subcommands}] }}",
        row.arity,
        members("Flag", &flags),
        members("Category", &categories),
        lower(&row.command_tips),
        keys.join(", "),
        row.summary,
        row.since,
        lower(&row.doc_flags),
        row.deprecated_since,
        row.replaced_by,
        row.grows_with,
        row.arguments
    )
}

/// The Rust expression for one key specification. `place` is the comment that names the row's source file.
fn key_spec(KeySpec { flags, begin_search, find_keys }: &KeySpec, place: &str) -> String {
    let flags = members("KeyFlag", flags);
    format!("KeySpec {{ flags: {flags}, {place}begin: {begin_search:?}, find: {find_keys:?} }}")
}

/// The first key, the last key and the step between keys, and whether the command may have more keys than
/// these.
fn key_range(specs: &[KeySpec]) -> ([i32; 3], bool) {
    let mut range = [0; 3];
    let mut lacks_keys = false;
    for spec in specs {
        let [first, last, _] = range;
        match (&spec.begin_search, &spec.find_keys) {
            // Adjacent ranges merge into one.
            (&Begin::Index { pos }, &Find::Range { lastkey, step, .. })
                if specs.len() == 1 || step == 1 && (last == 0 || last == pos - 1) =>
            {
                lacks_keys |= spec.flags.iter().any(|flag| flag == "INCOMPLETE");
                let first = if first == 0 { pos } else { first };
                range = [first, if lastkey < 0 { lastkey } else { pos + lastkey }, step];
            }
            _ => lacks_keys = true,
        }
    }
    (range, lacks_keys)
}

/// The ACL categories that follow from a command's flags.
fn implied_categories(row: &Row) -> impl Iterator<Item = &'static str> {
    let has = |flag: &str| row.command_flags.iter().any(|own| own == flag);
    let is_of_scripts = row.acl_categories.iter().any(|category| category == "SCRIPTING");
    let implied = [
        (has("WRITE"), "WRITE"),
        (has("READONLY") && !is_of_scripts, "READ"),
        (has("ADMIN"), "ADMIN"),
        (has("ADMIN"), "DANGEROUS"),
        (has("PUBSUB"), "PUBSUB"),
        (has("BLOCKING"), "BLOCKING"),
        (has("FAST"), "FAST"),
        (!has("FAST"), "SLOW"),
    ];
    implied.into_iter().filter(|(is_implied, _)| *is_implied).map(|(_, category)| category)
}

/// The Rust expression for a list of members of an enum.
fn members(kind: &str, names: &[String]) -> String {
    let member = |name: &String| match name.as_str() {
        "DENYOOM" => "DenyOom".to_owned(),
        "NOSCRIPT" => "NoScript".to_owned(),
        "SORTEDSET" => "SortedSet".to_owned(),
        "OW" => "Overwrite".to_owned(),
        name => camel(name),
    };
    let names: Vec<_> = names.iter().map(|name| format!("{kind}::{}", member(name))).collect();
    format!("&[{}]", names.join(", "))
}

fn camel(name: &str) -> String {
    let capitalized = |word: &str| {
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_uppercase() + &rest.to_lowercase()
    };
    name.split(['-', '_', '.']).map(capitalized).collect()
}

// The `Debug` output of these types is the Rust expression for the matching type in `command_table/spec.rs`.

impl Debug for Begin {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index { pos } => write!(f, "Begin::Index({pos})"),
            Self::Keyword { keyword, startfrom } => {
                write!(f, "Begin::Keyword {{ keyword: {keyword:?}, from: {startfrom} }}")
            }
            Self::Unknown => write!(f, "Begin::Unknown"),
        }
    }
}

impl Debug for Find {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Range { lastkey, step, limit } => {
                write!(f, "Find::Range {{ last: {lastkey}, step: {step}, limit: {limit} }}")
            }
            Self::KeyNum { keynumidx, firstkey, step } => {
                write!(f, "Find::KeyNum {{ number: {keynumidx}, first: {firstkey}, step: {step} }}")
            }
            Self::Command => write!(f, "Find::Command"),
            Self::Unknown => write!(f, "Find::Unknown"),
        }
    }
}

impl Debug for Argument {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { name, kind, key_spec_index, token, since, deprecated_since, arguments, .. } = self;
        let flags = [
            (self.optional, "optional"),
            (self.multiple, "multiple"),
            (self.multiple_token, "multiple_token"),
        ];
        let flags: Vec<_> = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
        write!(
            f,
            "ArgumentSpec {{ name: {name:?}, kind: {kind:?}, key_spec_index: {key_spec_index:?}, token: {token:?}, since: {since:?}, \
             deprecated_since: {deprecated_since:?}, flags: &{flags:?}, arguments: &{arguments:?} }}"
        )
    }
}
