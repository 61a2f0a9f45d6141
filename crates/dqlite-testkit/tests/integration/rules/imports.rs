//! Imports run one way: only a module and those inside it may use each other.

use std::collections::{BTreeMap, BTreeSet};

use super::sources::{assert_none, sources};

/// The crate and the modules in it.
type Module = Vec<String>;
type Imports = BTreeMap<Module, BTreeSet<Module>>;

/// The module of a source file; `None` for other files.
fn module_of(path: &str) -> Option<Module> {
    let (name, file) = path.strip_prefix("crates/")?.split_once("/src/")?;
    let parts = file.strip_suffix(".rs")?.split('/');
    let parts = parts.filter(|part| !["mod", "lib", "main"].contains(part));
    Some([name].into_iter().chain(parts).map(str::to_owned).collect())
}

/// Expands the paths at the beginning of a text, such as `a::{b, c::d}`, and returns the rest.
pub(super) fn expand<'a>(mut text: &'a str, mut path: Module, found: &mut Vec<Module>) -> &'a str {
    loop {
        if let Some(mut list) = text.trim_start().strip_prefix('{') {
            while !list.trim_start().starts_with('}') {
                let rest = expand(list, path.clone(), found);
                list = rest[rest.find([',', '}']).expect("a list ends")..].trim_start_matches(',');
            }
            return &list.trim_start()[1..];
        }
        text = text.trim_start();
        let end = text
            .find(|c: char| !c.is_alphanumeric() && c != '_')
            .unwrap_or(text.len());
        match &text[..end] {
            "crate" => path.truncate(1),
            "super" => drop(path.pop()),
            "self" => {}
            name => path.push(name.to_owned()),
        }
        let Some(rest) = text[end..].strip_prefix("::") else {
            found.push(path);
            return &text[end..];
        };
        text = rest;
    }
}

/// The paths that begin with `crate` or `super`, outside of comments and unit tests.
fn paths(module: &Module, text: &str) -> Vec<Module> {
    let code = text
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    let lines = code
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    let (code, mut found) = (lines.collect::<Vec<_>>().join("\n"), Vec::new());
    let starts = code
        .match_indices("crate::")
        .chain(code.match_indices("super::"));
    for (start, _) in starts.filter(|(start, _)| !code[..*start].ends_with([':', '$'])) {
        expand(&code[start..], module.clone(), &mut found);
    }
    found
}

/// An import counts for the two siblings that contain its ends.
fn imports(files: &BTreeMap<Module, String>) -> Imports {
    let mut imports = Imports::new();
    for (module, text) in files {
        for path in paths(module, text) {
            let shared = module.iter().zip(&path).take_while(|(a, b)| a == b).count();
            if let (Some(from), Some(to)) = (module.get(..=shared), path.get(..=shared))
                && files.contains_key(to)
            {
                imports
                    .entry(from.to_vec())
                    .or_default()
                    .insert(to.to_vec());
            }
        }
    }
    imports
}

/// The imports that are a part of a cycle.
fn in_cycles(imports: &Imports) -> Vec<String> {
    let reaches = |from: &Module, goal: &Module| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
        while let Some(module) = next.pop() {
            next.extend(
                imports
                    .get(module)
                    .into_iter()
                    .flatten()
                    .filter(|to| seen.insert(*to)),
            );
        }
        seen.contains(goal)
    };
    let all = imports
        .iter()
        .flat_map(|(from, all)| all.iter().map(move |to| (from, to)));
    let cyclic = all.filter(|(from, to)| reaches(to, from));
    cyclic
        .map(|(from, to)| format!("{} -> {}", from.join("::"), to.join("::")))
        .collect()
}

#[test]
fn modules_do_not_import_each_other() {
    let files = sources(&[".rs"])
        .into_iter()
        .filter(|source| !source.path.ends_with("/tests.rs"));
    let files = files.filter_map(|source| Some((module_of(&source.path)?, source.text)));
    assert_none("imports in a cycle", &in_cycles(&imports(&files.collect())));
}

#[test]
fn siblings_make_a_cycle_and_a_parent_with_its_child_does_not() {
    let cycles = |b: &str| {
        let files = [
            ("a/mod", "use self::x::X;"),
            ("a/x", "use super::{A, super::b::B};"),
            ("b", b),
        ];
        let files = files.map(|(name, text)| {
            (
                module_of(&format!("crates/c/src/{name}.rs")).expect("a module"),
                text.to_owned(),
            )
        });
        in_cycles(&imports(&files.into()))
    };
    assert!(cycles("// crate::a").is_empty());
    assert_eq!(
        cycles("fn f() { crate::a::x::g() }"),
        ["c::a -> c::b", "c::b -> c::a"]
    );
}
