//! The order of packages and modules: which may import which.

use std::collections::{BTreeMap, BTreeSet};

use crate::findings::Finding;
use crate::modules::{Module, Modules, Named, joined};
use crate::source::Files;
#[cfg(test)]
use crate::source::Source;

/// A package of the workspace.
pub struct Package {
    /// Its folder, with a slash at the end.
    pub folder: String,
    /// Its `Cargo.toml`, as lines `(section, key, value, line number)`.
    manifest: Vec<(String, String, String, usize)>,
}

impl Package {
    /// The packages of the workspace, in its order.
    pub fn all(files: &Files) -> Vec<Self> {
        let members =
            files["Cargo.toml"].split_once("members = [").and_then(|(_, rest)| rest.split_once(']'));
        let members = members.expect("the workspace has members").0.split('"').skip(1).step_by(2);
        let package = |folder: &str| {
            let text =
                files.get(&format!("{folder}/Cargo.toml")).unwrap_or_else(|| panic!("{folder}/Cargo.toml"));
            Self { folder: format!("{folder}/"), manifest: manifest(text) }
        };
        members.map(package).collect()
    }

    fn name(&self) -> &str {
        let is_name = |(section, key, ..): &&(String, String, _, _)| section == "[package]" && key == "name";
        self.manifest.iter().find(is_name).map_or("", |(_, _, name, _)| name)
    }

    /// The crate roots of the package's libraries and programs; tests, examples and benchmarks are not among
    /// them.
    pub fn roots(&self, files: &Files) -> BTreeSet<String> {
        let usual = ["src/lib.rs", "src/main.rs"].into_iter();
        let is_root = |(section, key, ..): &&(String, String, _, _)| section == "[[bin]]" && key == "path";
        let named = self.manifest.iter().filter(is_root).map(|(_, _, path, _)| &**path);
        usual
            .chain(named)
            .map(|path| joined(&self.folder, path))
            .filter(|path| files.contains_key(path))
            .collect()
    }
}

/// Cargo passes over a test program that needs a feature, without a word. Finds those that the first tier's
/// last lines do not name, or that the second tier does not run.
pub fn programs_left_out_silently(files: &Files) -> Vec<Finding> {
    const LIST: &str = "tools/tests/left_out.rs";
    let scripts = [files[".ci/run"], files[".ci/common"]].concat();
    let mut findings = Vec::new();
    for package in Package::all(files) {
        let mut name = "";
        for (section, key, value, line) in &package.manifest {
            if key == "name" {
                name = value;
            }
            if key != "required-features" || section == "[[bin]]" {
                continue;
            }
            let is_named = files[LIST].contains(&format!("/{}", name.replace('-', "_")));
            if !is_named || !scripts.contains(&format!("--{} {name} ", section.trim_matches(['[', ']']))) {
                let text =
                    format!("the first tier leaves {name} out: name it in {LIST}, and run it in .ci/run");
                findings.push(Finding::new(&format!("{}Cargo.toml", package.folder), *line, text));
            }
        }
    }
    findings
}

/// The entries of a `Cargo.toml` that stand on one line.
fn manifest(text: &str) -> Vec<(String, String, String, usize)> {
    let mut section = "";
    let mut entries = Vec::new();
    for (index, line) in text.lines().enumerate() {
        if line.starts_with('[') {
            section = line.trim();
        } else if let Some((key, value)) = line.split_once('=') {
            let value = value.trim().trim_matches('"').to_owned();
            entries.push((section.to_owned(), key.trim().to_owned(), value, index + 1));
        }
    }
    entries
}

/// Packages that depend on one that the workspace does not list above them.
pub fn packages_against_the_order(packages: &[Package]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (place, package) in packages.iter().enumerate() {
        let above: Vec<_> = packages[..place].iter().map(Package::name).collect();
        for (section, key, _, line) in &package.manifest {
            let name = key.split('.').next().unwrap_or_default();
            let is_ours = packages.iter().any(|other| other.name() == name);
            if section.contains("dependencies") && is_ours && !above.contains(&name) {
                let text = format!(
                    "{} depends on {name}, but the workspace's Cargo.toml does not list {name} above it. Its members are in layer \
                     order, lowest first. Move what both need to a lower package",
                    package.name()
                );
                findings.push(Finding::new(&format!("{}Cargo.toml", package.folder), *line, text));
            }
        }
    }
    findings
}

/// A path in the code that leads to another module.
struct Import<'m> {
    from: usize,
    path: &'m Named,
    /// The modules that the path passes through; the last one has the imported item.
    passed: Vec<usize>,
}

fn imports(modules: &Modules) -> Vec<Import<'_>> {
    let mut imports = Vec::new();
    for (from, module) in modules.all.iter().enumerate() {
        for path in &module.paths {
            let found = modules.find(from, &path.parts);
            imports.extend(found.map(|found| Import { from, path, passed: found.passed }));
        }
    }
    imports
}

/// Detects an import from a higher layer: the common parent, whose list is in layer order, lists the imported
/// module after the importing one. Returns the parent, the importing module and the imported one.
fn against_the_order<'m>(modules: &'m Modules, import: &Import<'_>) -> Option<[&'m Module; 3]> {
    let own = modules.ancestry(import.from);
    import.passed.iter().find_map(|there| {
        let there = modules.ancestry(*there);
        let common = own.iter().zip(&there).take_while(|(one, other)| one == other).count();
        let (parent, lower, upper) =
            (*own.get(common.checked_sub(1)?)?, *own.get(common)?, *there.get(common)?);
        let place = |module| modules.all[parent].children.iter().position(|child| *child == module);
        let is_wrong = modules.all[parent].is_ordered && place(lower) < place(upper);
        is_wrong.then(|| [parent, lower, upper].map(|module| &modules.all[module]))
    })
}

/// Imports against the layer order of the modules; one finding for each pair of modules.
pub fn imports_against_the_order(modules: &Modules) -> Vec<Finding> {
    let mut findings = BTreeMap::new();
    for import in imports(modules) {
        let Some([parent, lower, upper]) = against_the_order(modules, &import) else { continue };
        let text = format!(
            "`{}` leads to {}, which {} lists below {}. A module imports only from modules above it in the list: move the imported item, \
             or the module's line",
            import.path.parts.join("::"),
            upper.name,
            parent.file,
            lower.name,
        );
        let finding = Finding::new(&modules.all[import.from].file, import.path.line, text);
        findings.entry((&lower.file, &upper.file)).or_insert(finding);
    }
    findings.into_values().collect()
}

/// Groups of files that import each other in a cycle. Imports against the layer order do not count: they are
/// findings already. A `pub use` of a module's own child does not count either, because a module that uses
/// the name is counted as using the child.
pub fn circles(modules: &Modules) -> Vec<Finding> {
    let mut next: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    for import in imports(modules) {
        let there = import.passed[import.passed.len() - 1];
        let [own, other] = [import.from, there].map(|module| &*modules.all[module].file);
        let is_facade = import.path.is_exported && modules.ancestry(there).contains(&import.from);
        if own != other && !is_facade && against_the_order(modules, &import).is_none() {
            next.entry(own).or_default().entry(other).or_insert(import.path.line);
        }
    }
    let reached = |from| {
        let (mut reached, mut ahead) = (BTreeSet::new(), vec![from]);
        while let Some(file) = ahead.pop() {
            ahead.extend(
                next.get(file).into_iter().flat_map(BTreeMap::keys).filter(|file| reached.insert(**file)),
            );
        }
        reached
    };
    let reached: BTreeMap<&str, BTreeSet<&str>> = next.keys().map(|file| (*file, reached(*file))).collect();
    let mut circles = BTreeSet::new();
    for (file, others) in reached.iter().filter(|(file, others)| others.contains(*file)) {
        let returns = |other: &&&str| reached.get(**other).is_some_and(|back| back.contains(file));
        circles.insert(others.iter().filter(returns).copied().collect::<Vec<_>>());
    }
    circles.iter().map(|files| circle(files, &next)).collect()
}

/// The finding for a group of files that import each other.
fn circle(files: &[&str], next: &BTreeMap<&str, BTreeMap<&str, usize>>) -> Finding {
    let imports =
        files.iter().flat_map(|file| next[file].iter().map(move |(other, line)| (file, other, line)));
    let inside = imports.filter(|(_, other, _)| files.contains(other));
    let inside: Vec<_> =
        inside.map(|(file, other, line)| format!("    {file}:{line} imports {other}")).collect();
    let text = format!(
        "these files import each other in a circle, so none can be understood or tested alone. Move what they share to a file below \
         them:\n{}",
        inside.join("\n")
    );
    Finding::new(files[0], next[files[0]].values().copied().min().unwrap_or(1), text)
}

#[cfg(test)]
fn made_up(sources: &[(&str, &'static str)]) -> Modules {
    let sources: Vec<_> = sources.iter().map(|(path, text)| Source::new(path, text)).collect();
    Modules::read(&sources, ["a/lib.rs".to_owned()])
}

#[test]
fn an_import_from_below_in_the_list_is_found() {
    let modules = made_up(&[
        ("a/lib.rs", "mod low; mod mid; mod high; pub use high::H; const ROOT: u8 = 1;"),
        ("a/low.rs", "//! Any order.\nmod x; mod y;"),
        ("a/low/x.rs", "use super::y::Y; use crate::ROOT;"),
        ("a/low/y.rs", "fn f() {\ncrate::H::new() }"),
        ("a/mid.rs", "use crate::low::x::X; #[cfg(test)] mod tests { use crate::high::H; }"),
        ("a/high.rs", "use crate::{low, mid};"),
    ]);
    let findings = imports_against_the_order(&modules);
    assert!(
        findings.len() == 1 && findings[0].text.starts_with("a/low/y.rs:2: `crate::H::new` leads to"),
        "{findings:?}"
    );
    assert!(findings[0].text.contains("crate::high, which a/lib.rs lists below crate::low."), "{findings:?}");
}

#[test]
fn a_circle_is_found_unless_the_order_forbids_it_already() {
    let modules = made_up(&[
        ("a/lib.rs", "mod low; mod high; pub use low::x::X;"),
        ("a/low.rs", "mod x; mod y; mod z; pub use x::X; struct Shared;"),
        ("a/low/x.rs", "use super::y::Y; use super::X; use super::Shared;"),
        ("a/low/y.rs", "fn f() { super::z::g(); }"),
        ("a/low/z.rs", "use super::x; use crate::high::H;"),
        ("a/high.rs", "use crate::low::z;"),
    ]);
    let findings = circles(&modules);
    let imports: Vec<_> =
        findings.iter().flat_map(|found| found.text.lines().skip(1)).map(str::trim).collect();
    let expected = [
        "a/low/x.rs:1 imports a/low/y.rs",
        "a/low/y.rs:1 imports a/low/z.rs",
        "a/low/z.rs:1 imports a/low/x.rs",
    ];
    assert_eq!(imports, expected);
}

#[test]
fn a_package_depends_only_on_those_above_it() {
    let package = |name: &str, depends: &str| {
        let text = format!("[package]\nname = \"{name}\"\n[dependencies]\nserde = \"1\"\n{depends}");
        (format!("{name}/Cargo.toml"), &*text.leak())
    };
    let workspace = |members: &str| {
        let root = ("Cargo.toml".to_owned(), &*format!("[workspace]\nmembers = [{members}]\n").leak());
        let files = Files::from([root, package("low", ""), package("high", "low.workspace = true\n")]);
        packages_against_the_order(&Package::all(&files))
    };
    assert_eq!(workspace("\"low\", \"high\""), []);
    let findings = workspace("\"high\", \"low\"");
    assert!(
        findings.len() == 1 && findings[0].text.starts_with("high/Cargo.toml:5: high depends on low"),
        "{findings:?}"
    );
}
