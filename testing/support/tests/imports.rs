//! Checks that the top-level modules of the larger crates do not import each other in a cycle.

#![expect(clippy::unwrap_used, reason = "a test fails at the first error")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

type Imports = BTreeMap<String, BTreeSet<String>>;

fn first_word(text: &str) -> String {
    text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

/// The first segments of the paths in `tree`: `a` for `a::b`, and `a` and `c` for `{a::{b, x}, c}`.
fn first_segments(tree: &str) -> Vec<String> {
    if !tree.starts_with('{') {
        return vec![first_word(tree)];
    }
    let mut segments = Vec::new();
    let mut depth = 0;
    for (index, character) in tree.char_indices() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        match (depth, character) {
            (0, _) => break,
            (1, '{' | ',') => segments.push(first_word(&tree[index + 1..])),
            _ => {}
        }
    }
    segments.retain(|segment| !segment.is_empty());
    segments
}

/// The names at the crate root that `source` refers to. Its module is `depth` levels below the root.
fn root_names(source: &str, depth: usize) -> Vec<String> {
    let code = |text: &str| text.lines().map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n");
    let (outer, tests) = source.split_once("\nmod tests {").unwrap_or((source, ""));
    let mut names = Vec::new();
    for (code, depth) in [(code(outer), depth), (code(tests), depth + 1)] {
        for root in ["crate::".to_owned(), "super::".repeat(depth)] {
            names.extend(code.split(&root).skip(1).flat_map(first_segments));
        }
    }
    names
}

fn collect(directory: &Path, module: Option<&str>, depth: usize, imports: &mut Imports) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let module = module.unwrap_or(path.file_stem().unwrap().to_str().unwrap());
        if path.is_dir() {
            collect(&path, Some(module), depth + 1, imports);
        } else if module != "lib" && path.extension().is_some_and(|extension| extension == "rs") {
            let names = root_names(&fs::read_to_string(&path).unwrap(), depth);
            imports.entry(module.to_owned()).or_default().extend(names.into_iter().filter(|name| name != module));
        }
    }
}

/// Repeatedly removes the modules that import nothing, or that nothing imports. Those in cycles remain. So does a module
/// that imports a re-export of `lib.rs`, which would hide where the item comes from.
fn cycles(mut imports: Imports) -> Imports {
    let is_module = |name: &String| imports.contains_key(name);
    let hidden: Imports = imports.clone().into_iter().filter(|(_, imported)| !imported.iter().all(is_module)).collect();
    loop {
        let is_imported = |module: &String| imports.values().any(|imported| imported.contains(module));
        let free = imports.iter().find(|(module, imported)| imported.is_empty() || !is_imported(module));
        let Some(free) = free.map(|(module, _)| module.clone()) else { break };
        imports.remove(&free);
        imports.values_mut().for_each(|imported| imported.retain(|module| *module != free));
    }
    imports.extend(hidden);
    imports
}

#[test]
fn top_level_modules_form_no_cycle() {
    for name in ["spine/core", "spine/cluster", "sdk", "raft"] {
        let mut imports = Imports::new();
        collect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(name).join("src"), None, 1, &mut imports);
        assert!(imports.values().filter(|imported| !imported.is_empty()).count() > 5, "{name}: {imports:#?}");
        assert_eq!(cycles(imports), Imports::new(), "{name}");
    }
}

#[test]
fn a_cycle_is_found() {
    let modules = [("a", "use crate::{b::{X, Y}, c};"), ("b", "fn f() { super::a::g() }"), ("c", "// crate::a")];
    let imports = modules.map(|(name, source)| (name.to_owned(), root_names(source, 1).into_iter().collect()));
    assert_eq!(Vec::from_iter(cycles(imports.into()).into_keys()), ["a", "b"]);
}
