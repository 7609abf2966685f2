//! What FT.CREATE defines: which keys an index covers, and which of their fields.

use holdfast_json::Path;
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use crate::language::Language;
use crate::options::{SearchOptions, unsupported, utf8};
use crate::vector::Space;
use crate::words::{Stopwords, folded};

const FIELDS_MAX: usize = 256;
/// The maximum number of key prefixes of an index. It is limited because each write to a hash or a JSON
/// document compares its key with all prefixes.
const PREFIXES_MAX: usize = 256;

/// The definition of one index.
pub(crate) struct Schema {
    pub name: String,
    /// The index covers JSON documents instead of hashes.
    pub is_of_json: bool,
    /// The prefixes of the indexed keys. There is at least one prefix, which may be the empty string.
    pub prefixes: Vec<String>,
    /// A factor by which every score is multiplied.
    pub score: f64,
    pub stopwords: Stopwords,
    /// The language of the texts, and of the queries that name no language.
    pub language: Language,
    /// Whether a search may use HIGHLIGHT and SUMMARIZE. NOHL forbids them.
    pub allows_excerpts: bool,
    pub fields: Vec<Field>,
    /// The position at which the fields begin in the arguments that the schema was parsed from.
    pub first_field_position: usize,
}

pub(crate) struct Field {
    /// The name by which queries refer to the field.
    pub name: String,
    /// The name of the hash's field, or the text of `path`.
    pub source: String,
    pub path: Option<Path>,
    pub kind: Kind,
    flags: Vec<Flag>,
}

pub(crate) enum Kind {
    Tag { separator: Option<u8> },
    Numeric,
    Text { weight: f64 },
    Geo,
    Vector(Space),
}

/// An option of a field in FT.CREATE that takes no argument, such as SORTABLE.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flag {
    CaseSensitive,
    /// The index keeps the value for sorting, in lower case.
    Sortable,
    /// UNF: the value that is kept for sorting is not converted to lower case.
    Unnormalized,
    NoStem,
    /// NOINDEX: the field's values are not indexed, so queries cannot match them.
    NoIndex,
    /// Only a hint: suffix searches also work without this flag.
    WithSuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// The flags in the order of FT.INFO, each with the kinds of fields that accept the flag.
const FLAGS: [(Flag, &str, &[&str]); 8] = [
    (Flag::CaseSensitive, "CASESENSITIVE", &["TAG"]),
    (Flag::Sortable, "SORTABLE", &["TAG", "NUMERIC", "TEXT", "GEO"]),
    (Flag::Unnormalized, "UNF", &["TAG", "NUMERIC", "TEXT", "GEO"]),
    (Flag::NoStem, "NOSTEM", &["TEXT"]),
    (Flag::NoIndex, "NOINDEX", &["TAG", "NUMERIC", "TEXT", "GEO", "VECTOR"]),
    (Flag::WithSuffixTrie, "WITHSUFFIXTRIE", &["TAG", "TEXT"]),
    (Flag::IndexEmpty, "INDEXEMPTY", &["TAG", "TEXT"]),
    (Flag::IndexMissing, "INDEXMISSING", &["TAG", "NUMERIC", "TEXT", "GEO", "VECTOR"]),
];

impl Kind {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Tag { .. } => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Text { .. } => "TEXT",
            Self::Geo => "GEO",
            Self::Vector(_) => "VECTOR",
        }
    }
}

impl Schema {
    /// Reads the arguments of FT.CREATE after the name.
    pub fn parse(name: &str, arguments: &[&[u8]]) -> CommandResult<Self> {
        let name = name.to_owned();
        let stopwords = Stopwords::default();
        let mut options = OptionReader::new(arguments);
        let mut schema = Self {
            name,
            is_of_json: false,
            prefixes: Vec::new(),
            score: 1.0,
            stopwords,
            language: Language::ENGLISH,
            allows_excerpts: true,
            fields: Vec::new(),
            first_field_position: 0,
        };
        let texts = |list: OptionReader<'_>| {
            CommandResult::<Vec<_>>::from_iter(list.rest().iter().map(|word| utf8(word).map(str::to_owned)))
        };
        while !options.takes("SCHEMA") {
            let word = options
                .next_word()
                .ok_or_else(|| CommandError::err("FT.CREATE needs SCHEMA, followed by at least one field"))?;
            match &word.to_ascii_uppercase()[..] {
                b"ON" if options.takes("HASH") => schema.is_of_json = false,
                b"ON" if options.takes("JSON") => schema.is_of_json = true,
                b"ON" => return Err(CommandError::err("ON needs HASH or JSON")),
                b"PREFIX" => schema.prefixes = texts(options.list("PREFIX")?)?,
                b"STOPWORDS" => {
                    let words = texts(options.list("STOPWORDS")?)?;
                    schema.stopwords = Stopwords::new(words.iter().map(|word| folded(word)));
                }
                b"SCORE" => schema.score = options.weight("SCORE")?,
                b"LANGUAGE" => schema.language = Language::parse(options.value_of("LANGUAGE")?)?,
                b"NOHL" => schema.allows_excerpts = false,
                // This option allows more than 32 text fields, which every index may have anyway.
                b"MAXTEXTFIELDS" => {}
                _ => return Err(unsupported(word, "in FT.CREATE")),
            }
        }
        schema.first_field_position = arguments.len() - options.rest().len();
        schema.prefixes.extend(schema.prefixes.is_empty().then(String::new));
        while !options.rest().is_empty() && schema.fields.len() < FIELDS_MAX {
            let field = Field::parse(&mut options, schema.is_of_json)?;
            if schema.field(field.name.as_bytes()).is_some() {
                return Err(CommandError::err(format_args!("Duplicate field in schema - {}", field.name)));
            }
            schema.fields.push(field);
        }
        if options.rest().is_empty() && !schema.fields.is_empty() && schema.prefixes.len() <= PREFIXES_MAX {
            Ok(schema)
        } else {
            Err(CommandError::err(format_args!(
                "an index must have 1 to {FIELDS_MAX} fields, and at most {PREFIXES_MAX} prefixes"
            )))
        }
    }

    /// The number of the field with this name.
    pub fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name.as_bytes() == name)
    }

    /// About how many bytes of memory the definition takes.
    pub fn memory_bytes(&self) -> usize {
        /// An allowance for the allocator's rounding of one string or list.
        const ALLOCATION_BYTES: usize = 16;
        /// An allowance for each step of a parsed JSON path.
        const PATH_STEP_BYTES: usize = 96;
        let of_text = |text: &String| size_of::<String>() + ALLOCATION_BYTES + text.len();
        let of_field = |field: &Field| {
            let steps = field.path.as_ref().map_or(0, |_| field.source.split(['.', '[']).count());
            size_of::<Field>() + of_text(&field.name) + of_text(&field.source) + steps * PATH_STEP_BYTES
        };
        let texts = self.prefixes.iter().chain(self.stopwords.0.iter().flatten()).chain([&self.name]);
        size_of::<Self>() + texts.map(of_text).chain(self.fields.iter().map(of_field)).sum::<usize>()
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// Whether a key can have a prefix of this index and a prefix of the other index.
    pub fn overlaps(&self, other: &Self) -> bool {
        let includes = |one: &Self, other: &Self| other.prefixes.iter().any(|it| one.covers(it.as_bytes()));
        includes(self, other) || includes(other, self)
    }
}

impl Field {
    fn parse(options: &mut OptionReader<'_>, is_of_json: bool) -> CommandResult<Self> {
        let source = options.text("SCHEMA")?;
        let name = options.alias()?.unwrap_or(source).to_owned();
        let word = options.value_of(&format!("the field '{name}'"))?;
        let mut kind = match &word.to_ascii_uppercase()[..] {
            b"TAG" => Kind::Tag { separator: (!is_of_json).then_some(b',') },
            b"NUMERIC" => Kind::Numeric,
            b"TEXT" => Kind::Text { weight: 1.0 },
            b"GEO" => Kind::Geo,
            b"VECTOR" => Kind::Vector(Space::parse(options)?),
            _ => return Err(unsupported(word, &format!("as the type of the field '{name}'"))),
        };
        let mut flags = Vec::new();
        loop {
            let kind_name = kind.name();
            match &mut kind {
                Kind::Tag { separator } if options.takes("SEPARATOR") => {
                    match options.value_of("SEPARATOR")? {
                        [byte] => *separator = Some(*byte),
                        _ => return Err(CommandError::err("SEPARATOR needs a single character")),
                    }
                }
                Kind::Text { weight } if options.takes("WEIGHT") => *weight = options.weight("WEIGHT")?,
                Kind::Text { .. } if options.takes("PHONETIC") => {
                    return Err(unsupported(b"PHONETIC", "for a field"));
                }
                _ => match FLAGS
                    .iter()
                    .find(|(_, word, kinds)| kinds.contains(&kind_name) && options.takes(word))
                {
                    Some((flag, ..)) => flags.push(*flag),
                    None => break,
                },
            }
        }
        let keeps_case = is_of_json || matches!(kind, Kind::Numeric) || flags.contains(&Flag::CaseSensitive);
        if flags.contains(&Flag::Sortable) && keeps_case {
            flags.push(Flag::Unnormalized);
        }
        let path = is_of_json.then(|| Path::parse(source.as_bytes())).transpose();
        let path = path.map_err(|error| CommandError::err(format_args!("in the field '{name}', {error}")))?;
        Ok(Self { name, source: source.to_owned(), path, kind, flags })
    }

    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    pub fn flag_names(&self) -> Vec<&'static str> {
        FLAGS.iter().filter(|(flag, ..)| self.has(*flag)).map(|(_, name, _)| *name).collect()
    }
}
