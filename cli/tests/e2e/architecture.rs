//! Checks the code against the table of imports in ARCHITECTURE.md.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Names that a pure module must not mention.
const IMPURE: [&str; 6] =
    ["tokio::", "tonic::", "rand::", "Instant::now", "SystemTime::now", "UnixMillis::now"];

/// A row of the table. `module` and `may_import` are relative to the `src` of `package`.
struct Rule<'a> {
    package: &'a str,
    module: &'a str,
    may_import: Vec<&'a str>,
    is_pure: bool,
}

impl<'a> Rule<'a> {
    fn parse(row: &'a str) -> Self {
        let mut paths = row.split('`').skip(1).step_by(2);
        let (package, module) = paths.next().and_then(|path| path.split_once("/src")).expect(row);
        let module = module.trim_start_matches('/');
        Self { package, module, may_import: paths.collect(), is_pure: row.contains("(pure)") }
    }

    fn allows(&self, import: &Path) -> bool {
        [self.module, "config", "Config"].iter().chain(&self.may_import).any(|path| import.starts_with(path))
    }
}

fn rules(page: &str) -> Vec<Rule<'_>> {
    let (_, section) = page.split_once("## Imports").expect("ARCHITECTURE.md has this section");
    let rows = section.lines().skip_while(|line| !line.starts_with("| `"));
    rows.take_while(|line| line.starts_with('|')).map(Rule::parse).collect()
}

/// The source files below `path`, except those of tests.
fn sources(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        _ if path.file_stem().is_some_and(|name| name == "tests" || name == "testing") => Vec::new(),
        Ok(entries) => entries.flatten().flat_map(|entry| sources(&entry.path())).collect(),
        Err(_) if path.extension().is_some_and(|ending| ending == "rs") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// The module of a file below `dir`, and its text without comments and tests.
fn module_and_code(dir: &Path, file: &Path) -> (PathBuf, String) {
    let mut module = file.strip_prefix(dir).expect("a file below the directory").with_extension("");
    if module.ends_with("mod") {
        module.pop();
    }
    let text = fs::read_to_string(file).expect("a readable file");
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    let code = lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
    (module, code)
}

/// The paths that `code` in `module` names through `crate::` or `super::`, with braces expanded.
fn imports(module: &Path, code: &str) -> Vec<PathBuf> {
    let is_path = |c: char| c.is_alphanumeric() || "_:".contains(c);
    let mut found = Vec::new();
    for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if code[..at].ends_with(is_path) {
            continue;
        }
        let (prefix, rest) = code[at..].split_at(code[at..].find(|c| !is_path(c)).unwrap_or(0));
        let group = rest.strip_prefix('{').and_then(|rest| rest.split('}').next()).unwrap_or_default();
        for item in group.trim_end().trim_end_matches(',').split(',') {
            let mut path = module.to_owned();
            for name in format!("{prefix}{}", item.split_whitespace().next().unwrap_or_default()).split("::")
            {
                match name {
                    "crate" => path.clear(),
                    "super" => _ = path.pop(),
                    name => path.push(name),
                }
            }
            found.push(path);
        }
    }
    found
}

/// Returns those `edges`, each a pair of an importing and an imported module, that lie on a cycle or between two
/// cycles.
fn cyclic<T: Ord + Clone>(mut edges: BTreeSet<(T, T)>) -> BTreeSet<(T, T)> {
    loop {
        let (importers, imported): (BTreeSet<T>, BTreeSet<T>) = edges.iter().cloned().unzip();
        let before = edges.len();
        edges.retain(|(from, to)| from != to && imported.contains(from) && importers.contains(to));
        if edges.len() == before {
            return edges;
        }
    }
}

#[test]
fn the_modules_of_the_binary_and_of_the_session_form_no_cycle() {
    assert_eq!(cyclic([(0, 1), (1, 2), (2, 1), (2, 3), (3, 3)].into()), [(1, 2), (2, 1)].into());
    for src in ["src", "../frontend/gateways/session/src"] {
        let edges = imports_between_modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join(src));
        assert!(!edges.is_empty(), "{src} is gone");
        assert_eq!(cyclic(edges), BTreeSet::new(), "{src}");
    }
}

/// Returns each pair of top-level modules in `dir` of which the first imports from the second.
fn imports_between_modules(dir: &Path) -> BTreeSet<(PathBuf, PathBuf)> {
    let top = |path: &Path| path.iter().take(1).collect::<PathBuf>();
    let files: Vec<_> = sources(dir).iter().map(|file| module_and_code(dir, file)).collect();
    let modules: BTreeSet<_> = files.iter().map(|(module, _)| top(module)).collect();
    let mut edges = BTreeSet::new();
    for (module, code) in &files {
        // A glob of `super` belongs to an inline module, and names the file itself.
        for import in imports(module, &code.replace("super::*", "")) {
            assert!(modules.contains(&top(&import)), "{module:?} imports {import:?} from lib.rs");
            edges.insert((top(module), top(&import)));
        }
    }
    edges
}

#[test]
fn each_folder_of_the_frontend_uses_only_those_below_it_in_the_map() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    let page = read("ARCHITECTURE.md");
    let rows = page.lines().skip_while(|line| !line.starts_with("| In `frontend/`"));
    let rows = rows.take_while(|line| line.starts_with('|'));
    let folders = Vec::from_iter(rows.filter_map(|row| Some(row.strip_prefix("| `")?.split_once('/')?.0)));
    let rank = |path: &str| {
        let folder = path.strip_prefix("frontend/")?.split('/').next()?;
        Some(folders.iter().position(|it| *it == folder).expect("the map has each folder"))
    };
    let workspace = &read("Cargo.toml").parse::<toml::Table>().unwrap()["workspace"];
    let mut arrows = 0;
    for user in workspace["members"].as_array().unwrap().iter().filter_map(toml::Value::as_str) {
        let manifest: toml::Table = read(&format!("{user}/Cargo.toml")).parse().unwrap();
        let lists = ["dependencies", "dev-dependencies"].map(|list| manifest.get(list)?.as_table());
        for name in lists.into_iter().flatten().flat_map(toml::Table::keys) {
            let used = workspace["dependencies"].get(name).and_then(|it| it.get("path")?.as_str());
            if let Some((from, to)) = rank(user).zip(used.and_then(rank)) {
                assert!(from <= to, "{user} uses {name}, which stands above it in ARCHITECTURE.md");
                arrows += 1;
            }
        }
    }
    assert!(arrows > 0, "no dependency was found");
}

#[test]
fn every_form_of_import_is_seen() {
    let code = "use crate::{a, b::C as D}; use super::super::e::F; fn g() { crate::h::i(); }";
    assert_eq!(imports(Path::new("x/y/z"), code), ["a", "b/C", "h/i", "x/e/F"].map(PathBuf::from));
}

#[test]
fn modules_import_only_what_the_table_allows() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("ARCHITECTURE.md")).unwrap();
    let mut problems = BTreeSet::new();
    let rules = rules(&page);
    assert!(!rules.is_empty(), "the table is gone");
    for rule in rules {
        let src = format!("{}/src", rule.package);
        let dir = root.join(&src);
        let mut files = sources(&dir);
        files.retain(|file| file.with_extension("").starts_with(dir.join(rule.module)));
        assert!(!files.is_empty(), "{src}/{} is gone", rule.module);
        for file in files {
            let (module, code) = module_and_code(&dir, &file);
            for import in imports(&module, &code).iter().filter(|import| !rule.allows(import)) {
                problems.insert(format!("{src}/{} imports {}", module.display(), import.display()));
            }
            let mentions = |word: &str| {
                code.match_indices(word).any(|(at, _)| !code[..at].ends_with(char::is_alphanumeric))
            };
            for word in IMPURE.iter().filter(|word| rule.is_pure && mentions(word)) {
                problems.insert(format!("{src}/{} is pure but uses {word}", module.display()));
            }
        }
    }
    assert!(problems.is_empty(), "see \"Imports\" in ARCHITECTURE.md: {problems:#?}");
}
