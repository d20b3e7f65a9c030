//! Checks the source tree: every kind of document has a schema, and imports follow the layers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use elastickv_admin::schema::KINDS;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The path and the text of a source file, or of all source files below a directory. Paths are relative to `src`.
fn sources(path: &Path) -> Vec<(PathBuf, String)> {
    let absolute = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(path);
    if absolute.is_dir() {
        absolute
            .read_dir()
            .unwrap()
            .flat_map(|entry| sources(&path.join(entry.unwrap().file_name())))
            .collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        vec![(path.to_owned(), std::fs::read_to_string(absolute).unwrap())]
    } else {
        Vec::new()
    }
}

#[test]
fn all_kinds_have_a_schema() {
    let text: String = sources(Path::new("")).into_iter().map(|(_, text)| text).collect();
    let after_prefix = text.split("const KIND: &'static str = \"").skip(1);
    let found: BTreeSet<&str> = after_prefix.filter_map(|rest| rest.split('"').next()).collect();
    let listed: BTreeSet<&str> = KINDS.iter().map(|kind| kind.name).collect();
    assert!(found.len() > 40, "{found:?}");
    assert_eq!(listed, found, "cli/src/schema.rs lists the kinds");
    assert_eq!(listed.len(), KINDS.len(), "a kind is listed twice");
}

/// The top-level modules from top to bottom, as the documentation of the crate lists them.
fn layers() -> Vec<&'static str> {
    let (_, section) = include_str!("../src/lib.rs").split_once("//! # Layers").unwrap();
    let list = &section[section.find("//! 1. ").unwrap()..section.find("\n\n").unwrap()];
    list.split('`').skip(1).step_by(2).collect()
}

fn is(token: &TokenTree, text: &str) -> bool {
    !matches!(token, TokenTree::Group(_)) && token.to_string() == text
}

/// The names in the crate root that the code refers to. `depth` is the number of modules around the code.
fn imports(code: TokenStream, depth: usize) -> Vec<String> {
    let tokens = Vec::from_iter(code);
    let imports_at = |(at, token): (usize, &TokenTree)| match token {
        TokenTree::Group(group) => {
            let is_module = at >= 2 && is(&tokens[at - 2], "mod");
            imports(group.stream(), depth + usize::from(is_module))
        }
        _ => follow_path(&tokens[at..], depth),
    };
    tokens.iter().enumerate().flat_map(imports_at).collect()
}

/// The names in the crate root that a path reaches. The path begins in a module at this depth.
fn follow_path(path: &[TokenTree], depth: usize) -> Vec<String> {
    let follow_rest = |rest: &[TokenTree], depth| match rest {
        [TokenTree::Group(list), ..] if list.delimiter() == Delimiter::Brace => {
            let tokens = Vec::from_iter(list.stream());
            tokens.split(|token| is(token, ",")).flat_map(|path| follow_path(path, depth)).collect()
        }
        _ => follow_path(rest, depth),
    };
    match path {
        [name, ..] if depth == 0 => vec![name.to_string()],
        [first, colon, _, rest @ ..] if is(colon, ":") && is(first, "crate") => follow_rest(rest, 0),
        [first, colon, _, rest @ ..] if is(colon, ":") && is(first, "super") => follow_rest(rest, depth - 1),
        _ => Vec::new(),
    }
}

/// The layers are a strict order, so each cycle has an import that points upwards.
fn violations(path: &Path, text: &str) -> BTreeSet<String> {
    let stem = path.with_extension("");
    let modules =
        Vec::from_iter(stem.iter().map(|name| name.to_str().unwrap()).filter(|name| *name != "mod"));
    let layers = layers();
    let Some(position) = layers.iter().position(|name| *name == modules[0]) else {
        return BTreeSet::from([format!("{} is in no layer", modules[0])]);
    };
    let imported = imports(text.parse().unwrap(), modules.len()).into_iter();
    let forbidden = imported.filter(|name| !layers[position..].contains(&name.as_str()));
    forbidden.map(|name| format!("{} imports {name}", path.display())).collect()
}

#[test]
fn imports_point_downwards() {
    let mut files = sources(Path::new(""));
    files.retain(|(path, _)| path != Path::new("lib.rs") && path != Path::new("main.rs"));
    let found = Vec::from_iter(files.iter().flat_map(|(path, text)| violations(path, text)));
    assert_eq!(found, [""; 0], "cli/src/lib.rs lists the layers");
    let modules = files.iter().map(|(path, _)| path.iter().next().unwrap().to_str().unwrap());
    let modules = BTreeSet::from_iter(modules.map(|name| name.trim_end_matches(".rs")));
    assert_eq!(layers().len(), modules.len(), "a module is listed twice, or does not exist");
}

#[test]
fn the_check_of_the_layers_finds_each_form_of_an_upward_import() {
    let check = |path, text| Vec::from_iter(violations(Path::new(path), text));
    for text in [
        "use crate::cluster::args::GroupArgs;",
        "use crate::{error::{CliError, Code}, cluster};",
        "use super::super::cluster;",
        "use super::{args, super::cluster};",
        "macro_rules! run { () => { $crate::cluster::run() } }",
        "mod tests { use super::super::super::cluster; }",
    ] {
        assert_eq!(check("backup/list.rs", text), ["backup/list.rs imports cluster"], "{text}");
    }
    assert_eq!(check("backup/mod.rs", "use super::cluster;"), ["backup/mod.rs imports cluster"]);
    assert_eq!(check("new.rs", ""), ["new is in no layer"]);
    let allowed = "use crate::error; mod tests { use super::*; } // crate::cluster";
    assert_eq!(check("backup/mod.rs", allowed), [""; 0]);
}
