//! The modules of the crates, read from the sources: which file holds each, in which order they are listed,
//! and which paths their code names.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Source, attribute, group};
use crate::tokens::{Kind, Token};

/// A module of a crate.
pub struct Module {
    /// The module's path within its crate: `crate::log::append`.
    pub name: String,
    /// The file that holds it.
    pub file: String,
    /// The module that declares it; `None` for the root of a crate.
    pub parent: Option<usize>,
    /// Whether its modules are listed in layer order, lowest first.
    pub is_ordered: bool,
    /// The modules that it declares, in their order.
    pub children: Vec<usize>,
    /// The paths in its code, those of imports included.
    pub paths: Vec<Named>,
    /// Names of its functions, types and constants.
    items: BTreeSet<&'static str>,
}

/// A path in the code of a module.
#[derive(Clone, Debug, PartialEq)]
pub struct Named {
    /// Its names: `crate`, `log`, `Lsn`; at the end `*` when all names are imported.
    pub parts: Vec<&'static str>,
    /// The name that an import gives to it; `None` for a path elsewhere in the code.
    pub alias: Option<&'static str>,
    /// Whether it is a `pub use`.
    pub is_exported: bool,
    /// Where it stands.
    pub line: usize,
}

/// Where a path leads.
#[derive(Debug, PartialEq)]
pub struct Found {
    /// The modules on the way. The last one has the item that is meant.
    pub passed: Vec<usize>,
    /// Whether the path means that module itself.
    is_module: bool,
}

/// The modules of some crates, without those that exist in tests only. Parents stand before their children.
pub struct Modules {
    /// All of them.
    pub all: Vec<Module>,
}

/// A file or a part of it, to be read as a module.
struct Part<'s> {
    name: String,
    parent: Option<usize>,
    source: &'s Source,
    code: &'s [Token],
    /// Where the files of its modules are.
    folder: String,
}

impl Modules {
    /// Reads the crates whose root files are `roots`.
    pub fn read(sources: &[Source], roots: impl IntoIterator<Item = String>) -> Self {
        let sources = sources.iter().map(|source| (&*source.path, source)).collect();
        let mut modules = Self { all: Vec::new() };
        for root in roots {
            modules.add_file(&sources, ("crate".to_owned(), None), &root, folder_of(&root).to_owned());
        }
        modules
    }

    fn add_file(
        &mut self,
        sources: &BTreeMap<&str, &Source>,
        (name, parent): (String, Option<usize>),
        file: &str,
        folder: String,
    ) -> usize {
        let source = sources.get(file).unwrap_or_else(|| panic!("{file}, the file of {name}, is missing"));
        self.add(sources, Part { name, parent, source, code: &source.code(), folder })
    }

    fn add(&mut self, sources: &BTreeMap<&str, &Source>, part: Part<'_>) -> usize {
        let (own, code, file) = (self.all.len(), part.code, &part.source.path);
        let is_inline = part.parent.is_some_and(|parent| self.all[parent].file == *file);
        let says_so = || part.source.head().join(" ").contains("layer order, lowest first");
        self.all.push(Module {
            name: part.name.clone(),
            file: file.clone(),
            parent: part.parent,
            is_ordered: !is_inline && (file.ends_with("/lib.rs") || says_so()),
            children: Vec::new(),
            paths: Vec::new(),
            items: BTreeSet::new(),
        });
        let (mut at, mut depth, mut path_attribute) = (0, 0, None);
        while let Some(token) = code.get(at) {
            let mut length = 1;
            match token.text {
                _ if token.kind == Kind::Text => {}
                "#" => {
                    length = attribute(&code[at..]).unwrap_or(1);
                    if length > 4 && code[at + 2].is("path") {
                        path_attribute = Some(code[at + 4].text.trim_matches('"'));
                    }
                }
                "{" => depth += 1,
                "}" => depth -= 1,
                "mod" => {
                    let child = code[at + 1].text;
                    let name = (format!("{}::{child}", part.name), Some(own));
                    let folder = format!("{}{child}/", part.folder);
                    length = 2 + group(&code[at + 2..]);
                    let declared = if length > 3 {
                        let inside = &code[at + 3..at + length - 1];
                        let (name, parent) = name;
                        self.add(sources, Part { name, parent, source: part.source, code: inside, folder })
                    } else if let Some(path) = path_attribute.take() {
                        let path = joined(if is_inline { &part.folder } else { folder_of(file) }, path);
                        self.add_file(sources, name, &path, folder_of(&path).to_owned())
                    } else {
                        let flat = format!("{}{child}.rs", part.folder);
                        let path =
                            if sources.contains_key(&*flat) { flat } else { format!("{folder}mod.rs") };
                        self.add_file(sources, name, &path, folder)
                    };
                    self.all[own].children.push(declared);
                }
                "use" => {
                    length = code[at..].iter().position(|token| token.is(";")).unwrap_or(code.len() - at);
                    let is_exported = at > 0 && (code[at - 1].is("pub") || code[at - 1].is(")"));
                    imports(&code[at + 1..at + length], &[], is_exported, &mut self.all[own].paths);
                }
                "fn" | "struct" | "enum" | "trait" | "type" | "const" | "static" | "union" if depth == 0 => {
                    let name = code[at + 1..].iter().find(|token| !token.is("mut"));
                    self.all[own]
                        .items
                        .extend(name.filter(|name| name.kind == Kind::Name).map(|name| name.text));
                }
                _ if token.kind == Kind::Name => {
                    let parts = path(&code[at..]);
                    length = 2 * parts.len() - 1;
                    let goes_on = at > 0 && (code[at - 1].is("::") || code[at - 1].is("."));
                    if parts.len() > 1 && !goes_on {
                        self.all[own].paths.push(Named {
                            parts,
                            alias: None,
                            is_exported: false,
                            line: token.line,
                        });
                    }
                }
                _ => {}
            }
            at += length;
        }
        own
    }

    /// Resolves the path `parts` in module `from`, following re-exports. Returns the module that has the
    /// item, and the modules on the way there. `None` for a path to another crate, and for one that begins
    /// with an item of the module itself.
    pub fn find(&self, from: usize, parts: &[&str]) -> Option<Found> {
        // Limit the depth: real chains of imports are short, but a name like `anyhow::anyhow` would loop for
        // ever.
        self.find_within(from, parts, 8)
    }

    fn find_within(&self, from: usize, parts: &[&str], steps: usize) -> Option<Found> {
        let (mut at, mut passed, mut rest) = (from, Vec::new(), parts);
        while let [first @ ("crate" | "self" | "super"), others @ ..] = rest {
            at = match *first {
                "crate" => self.ancestry(at)[0],
                "super" => self.all[at].parent?,
                _ => at,
            };
            (passed, rest) = (vec![at], others);
        }
        while let [name, others @ ..] = rest {
            let module = &self.all[at];
            let is_meant = |child: &&usize| self.all[**child].name.rsplit("::").next() == Some(name);
            if let Some(child) = module.children.iter().find(is_meant) {
                at = *child;
                passed.push(at);
            } else if let Some(found) =
                self.imported(at, name, parts, steps).filter(|_| !module.items.contains(name))
            {
                at = *found.passed.last()?;
                passed.extend(found.passed);
                if !found.is_module {
                    return Some(Found { passed, is_module: false });
                }
            } else {
                // An item of this module, a name from another crate, or one that a macro makes.
                return (!passed.is_empty()).then_some(Found { passed, is_module: false });
            }
            rest = others;
        }
        Some(Found { passed, is_module: true })
    }

    /// Resolves `name` through the imports of `module`. Skips the import `asked`, which is the one being
    /// resolved.
    fn imported(&self, module: usize, name: &str, asked: &[&str], steps: usize) -> Option<Found> {
        let steps = steps.checked_sub(1)?;
        let imports =
            || self.all[module].paths.iter().filter(|path| path.alias.is_some() && path.parts != asked);
        if let Some(import) = imports().find(|path| path.alias == Some(name)) {
            return self.find_within(module, &import.parts, steps);
        }
        imports().filter(|path| path.alias == Some("*")).find_map(|import| {
            let there =
                *self.find_within(module, &import.parts[..import.parts.len() - 1], steps)?.passed.last()?;
            let exports = |path: &Named| path.is_exported && path.alias == Some(name);
            let has_it = self.all[there].items.contains(name) || self.all[there].paths.iter().any(exports);
            if has_it { self.find_within(there, &["self", name], steps) } else { None }
        })
    }

    /// A path as it is outside of this module: `fs::read` after `use std::fs` is `std::fs::read`.
    pub fn in_full(&self, module: usize, path: &Named) -> String {
        let is_meant = |import: &&Named| import.alias == path.parts.first().copied() && path.alias.is_none();
        let import = self.all[module].paths.iter().find(is_meant);
        let (begin, rest) =
            import.map_or((&[][..], &path.parts[..]), |import| (&import.parts, &path.parts[1..]));
        [begin, rest].concat().join("::")
    }

    /// The modules that contain this one, from the crate's root on, and itself.
    pub fn ancestry(&self, module: usize) -> Vec<usize> {
        let mut ancestry: Vec<_> = std::iter::successors(Some(module), |at| self.all[*at].parent).collect();
        ancestry.reverse();
        ancestry
    }
}

/// The names at the start of `code` that `::` joins.
fn path(code: &[Token]) -> Vec<&'static str> {
    let more =
        code[1..].as_chunks::<2>().0.iter().take_while(|pair| pair[0].is("::") && pair[1].kind == Kind::Name);
    std::iter::once(code[0].text).chain(more.map(|pair| pair[1].text)).collect()
}

/// Adds the paths of an import: `a::{b, c as d, e::*}` are three.
fn imports(code: &[Token], before: &[&'static str], is_exported: bool, paths: &mut Vec<Named>) {
    let (mut parts, mut alias) = (before.to_vec(), None);
    for (index, token) in code.iter().enumerate() {
        match token.text {
            "::" => {}
            "{" => {
                let inside = &code[index + 1..index + group(&code[index..]) - 1];
                let mut begin = 0;
                while begin < inside.len() {
                    let mut end = begin;
                    while inside.get(end).is_some_and(|token| !token.is(",")) {
                        end += group(&inside[end..]);
                    }
                    imports(&inside[begin..end], &parts, is_exported, paths);
                    begin = end + 1;
                }
                return;
            }
            "as" => {
                alias = Some(code[index + 1].text);
                break;
            }
            // `a::{self}` is `a`.
            "self" if !parts.is_empty() => {}
            part => parts.push(part),
        }
    }
    let alias = alias.or(parts.last().copied());
    paths.push(Named { parts, alias, is_exported, line: code[0].line });
}

/// The folder of a file, with a slash at its end.
pub fn folder_of(path: &str) -> &str {
    &path[..path.rfind('/').map_or(0, |slash| slash + 1)]
}

/// The path that `relative` means in `folder`.
pub fn joined(folder: &str, relative: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in folder.split('/').chain(relative.split('/')) {
        match part {
            ".." => drop(parts.pop()),
            "." | "" => {}
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

#[test]
fn paths_lead_through_imports_and_re_exports_to_the_module_that_has_the_item() {
    let sources = [
        (
            "a/src/lib.rs",
            "pub mod low; pub mod mid; #[cfg(test)] mod tests; pub use low::deep::Item as Other; mod inline { use super::low; }",
        ),
        (
            "a/src/low/mod.rs",
            "//! In layer order, lowest first.\npub mod deep; pub use deep::*; pub struct Own;",
        ),
        ("a/src/low/deep.rs", "pub struct Item; pub fn f() {} #[path = \"x/far.rs\"] mod far;"),
        (
            "a/src/low/x/far.rs",
            "use std::{fs, io::{self, Read as R}}; fn g() { fs::read(); super::f(); (crate::Other::new()).a::b; }",
        ),
        (
            "a/src/mid.rs",
            "use crate::low::{deep, Item, self as lower}; use anyhow::anyhow; fn h() { deep::f(); lower::Own; Own::x(); }",
        ),
    ];
    let sources = sources.map(|(path, text)| Source::new(path, text));
    let modules = Modules::read(&sources, ["a/src/lib.rs".to_owned()]);
    let place = |name: &str| modules.all.iter().position(|module| module.name == name).unwrap();
    let names: Vec<_> = modules.all.iter().map(|module| (&*module.name, module.is_ordered)).collect();
    let (low, far) = ("crate::low", "crate::low::deep::far");
    let expected = [
        ("crate", true),
        (low, true),
        ("crate::low::deep", false),
        (far, false),
        ("crate::mid", false),
        ("crate::inline", false),
    ];
    assert_eq!(names, expected);
    let leads = |from: &str, path: &str| {
        let found = modules.find(place(from), &path.split("::").collect::<Vec<_>>())?;
        Some(found.passed.iter().map(|module| &*modules.all[*module].name).collect::<Vec<_>>().join(" "))
    };
    let deep = Some("crate crate::low crate::low::deep".to_owned());
    assert_eq!(leads("crate::mid", "crate::low::deep::Item"), deep);
    assert_eq!(leads("crate::mid", "crate::low::Item"), deep);
    assert_eq!(leads("crate::mid", "crate::Other"), deep);
    assert_eq!(leads("crate::mid", "deep::f"), deep);
    assert_eq!(leads("crate::mid", "lower::Own").as_deref(), Some("crate crate::low"));
    assert_eq!(leads(far, "super::super::Own").as_deref(), Some(low));
    assert_eq!(
        [leads("crate::mid", "std::fs"), leads("crate::mid", "anyhow::anyhow"), leads(low, "Own::x")],
        [None, None, None]
    );
    let far = place(far);
    let in_full: Vec<_> = modules.all[far].paths.iter().map(|path| modules.in_full(far, path)).collect();
    assert_eq!(
        in_full,
        ["std::fs", "std::io", "std::io::Read", "std::fs::read", "super::f", "crate::Other::new"]
    );
}
