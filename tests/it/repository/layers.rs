//! Imports in `src/` point down: between the layers, and between the modules of each layer.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The crates of this project that each layer may use outside its tests. Cargo itself refuses only cycles.
const LAYERS: [(&str, &[&str]); 12] = [
    ("linux", &[]),
    ("rollout", &[]),
    ("model", &["linux", "fabric", "pxe"]),
    ("config", &["linux", "model", "rollout", "fabric", "pxe"]),
    ("operator", &["linux", "model", "config", "rollout", "fabric"]),
    ("machine", &["linux", "model", "config", "fabric", "pxe"]),
    ("fleet", &["linux", "model", "config", "operator", "rollout", "fabric", "pxe"]),
    ("node", &["linux", "model", "config", "operator", "machine", "fleet", "rollout", "fabric", "pxe"]),
    ("stage", &["linux", "model", "config", "operator", "machine", "fabric", "pxe"]),
    ("image", &["linux", "model", "config", "operator", "machine", "rollout", "fabric"]),
    ("bmc", &["fabric", "linux", "model", "config", "operator", "rollout"]),
    ("lab", &["linux", "model", "config", "operator", "fabric", "pxe", "netlab"]),
];

/// For each module, the modules that it imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

fn folder(layer: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(layer)
}

fn manifest(directory: &Path) -> toml::Table {
    toml::from_str(&fs::read_to_string(directory.join("Cargo.toml")).unwrap()).unwrap()
}

#[test]
fn each_layer_uses_only_those_below_it() {
    let root = manifest(Path::new(env!("CARGO_MANIFEST_DIR")));
    let is_ours = |name: &&String| root["workspace"]["dependencies"][name].get("path").is_some();
    for (layer, allowed) in LAYERS {
        for name in manifest(&folder(layer))["dependencies"].as_table().unwrap().keys().filter(is_ours) {
            assert!(allowed.contains(&name.as_str()), "{layer} may not use {name}");
        }
    }
    let folders = entries(&folder("")).filter(|path| path.is_dir() && !path.ends_with("cli"));
    assert_eq!(folders.collect::<BTreeSet<_>>(), LAYERS.map(|(layer, _)| folder(layer)).into());
}

#[test]
fn the_modules_of_a_layer_form_no_cycle() {
    for layer in LAYERS.map(|(layer, _)| layer).into_iter().chain(["cli"]) {
        let imports = imports(layer);
        let has_imports = imports.values().any(|used| !used.is_empty());
        assert!(has_imports, "found no import in {layer}");
        let cycles = in_cycles(imports);
        assert!(cycles.is_empty(), "modules of {layer} import each other: {cycles:#?}");
    }
}

#[test]
fn the_layers_without_io_name_no_runtime_file_socket_or_clock() {
    for layer in ["fleet", "rollout"] {
        let mut left = vec![folder(layer)];
        let mut files = 0;
        while let Some(path) = left.pop() {
            left.extend(
                entries(&path).filter(|below| !below.ends_with("tests") && !below.ends_with("tests.rs")),
            );
            let Ok(text) = fs::read_to_string(&path) else { continue };
            files += 1;
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            for word in ["tokio", "std::fs", "std::io", "std::process", "Socket", "TcpStream", "::now()"] {
                assert!(!code.contains(word), "{} names {word}", path.display());
            }
        }
        assert!(files > 2, "found no sources of {layer}");
    }
}

#[test]
fn a_cycle_would_be_found() {
    let module = |name: &str, text| (name.to_owned(), named_after("crate::", text));
    let imports = Imports::from([
        module("above", "use crate::a;"),
        module("a", "use crate::{below::{above, X}, b};"),
        module("b", "let x = crate::a::f();"),
        module("below", "// crate::above"),
    ]);
    assert_eq!(in_cycles(imports).into_keys().collect::<Vec<_>>(), ["a", "b"]);
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path())
}

/// Reads the imports of the top-level modules of a layer, without those of tests.
fn imports(layer: &str) -> Imports {
    let root = if layer == "cli" { "crate::commands::command_line::" } else { "crate::" };
    let mut all = Imports::new();
    for file in entries(&folder(layer)).filter(|path| path.extension().is_some_and(|ending| ending == "rs")) {
        let name = file.file_stem().unwrap().to_str().unwrap().to_owned();
        let mut used = BTreeSet::new();
        let mut left = vec![(file.with_extension(""), 1), (file, 1)];
        while let Some((path, depth)) = left.pop() {
            let inside = entries(&path).filter(|below| !below.ends_with("tests"));
            left.extend(inside.map(|below| (below, depth + 1)));
            if path.extension().is_some_and(|ending| ending == "rs")
                && !path.to_str().unwrap().ends_with("tests.rs")
            {
                let text = fs::read_to_string(&path).unwrap();
                let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
                used.extend(named_after(root, &code.replace(&"super::".repeat(depth), root)));
            }
        }
        used.remove(&name);
        all.insert(name, used);
    }
    all
}

/// Returns the first segment of each path behind `prefix`, also of those in braces.
fn named_after(prefix: &str, text: &str) -> BTreeSet<String> {
    let code: String = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let word =
        |text: &str| text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').take(1).collect();
    let mut names = BTreeSet::new();
    for rest in code.split(prefix).skip(1) {
        names.insert(word(rest));
        let mut depth = 0;
        for (at, c) in rest.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (c, depth) {
                (_, ..=0) => break,
                ('{' | ',', 1) => drop(names.insert(word(&rest[at + 1..]))),
                _ => {}
            }
        }
    }
    names
}

/// Removes modules that import none of the others, or that none of them imports. What remains is on or between cycles.
fn in_cycles(mut imports: Imports) -> Imports {
    loop {
        let before = imports.clone();
        imports.values_mut().for_each(|used| used.retain(|name| before.contains_key(name)));
        imports.retain(|name, used| !used.is_empty() && before.values().any(|used| used.contains(name)));
        if imports == before {
            return imports;
        }
    }
}
