//! Lists each place in the server that removes, truncates, renames or replaces a file (ADR 127).
//!
//! `removals.txt` has the evidence that permits each of them. Only `elastickv-sys` may call the operating system, so the
//! names of its methods find all places.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, anyhow, ensure};
use elastickv_tests::workspace;
use quote::ToTokens;
use syn::visit::{self, Visit};

const METHODS: [&str; 6] =
    ["remove_file", "remove_dir_all", "rename", "set_len", "overwrite", "rename_durably"];
/// These include the helpers that leave the decision to their callers. A file that is opened for writing can be changed
/// in place.
const PATHS: [&str; 14] = [
    "OpenMode::Write",
    "atomic_file::replace",
    "small_file::replace",
    "small_file::remove",
    "small_file::verify",
    "manifest::replace",
    "manifest::overwrite",
    "remove_file",
    "remove_dir_all",
    "remove_if_exists",
    "remove_dir",
    "rename",
    "remove_aside",
    "set_store_aside",
];

#[derive(Default)]
struct Places {
    file: String,
    function: String,
    /// The number of calls in each function.
    counts: BTreeMap<String, usize>,
}

impl Places {
    fn count(&mut self) {
        *self.counts.entry(format!("{} {}", self.file, self.function)).or_default() += 1;
    }
}

impl Visit<'_> for Places {
    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        if module.ident != "tests" {
            visit::visit_item_mod(self, module);
        }
    }

    /// A layer of the file system only passes the calls on.
    fn visit_item_impl(&mut self, block: &syn::ItemImpl) {
        let text = block.to_token_stream().to_string();
        if !text.contains("impl Files for") && !text.contains("impl File for") {
            visit::visit_item_impl(self, block);
        }
    }

    fn visit_signature(&mut self, signature: &syn::Signature) {
        self.function = signature.ident.to_string();
    }

    fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
        if METHODS.iter().any(|name| call.method == name) {
            self.count();
        }
        visit::visit_expr_method_call(self, call);
    }

    fn visit_expr_path(&mut self, path: &syn::ExprPath) {
        let text = format!("::{}", path.to_token_stream()).replace(' ', "");
        if PATHS.iter().any(|name| text.ends_with(&format!("::{name}"))) {
            self.count();
        }
    }
}

#[test]
fn each_place_that_gives_up_bytes_has_its_evidence() -> Result<()> {
    let server = workspace::root().join("server");
    let mut places = Places::default();
    for entry in elastickv_sys::dir_tree::list(&server).map_err(|error| anyhow!("{error:?}"))? {
        places.file = entry.path.strip_prefix(&server)?.to_string_lossy().into_owned();
        let is_test = places.file.split('/').any(|part| part.starts_with("test"));
        // The protocols have no files, and Redis has a command `rename`.
        if places.file.ends_with(".rs") && !is_test && !places.file.starts_with("protocols/") {
            places.visit_file(&syn::parse_file(&fs::read_to_string(&entry.path)?)?);
        }
    }
    let mut listed = BTreeMap::new();
    for line in include_str!("removals.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let (place, evidence) = line.split_once(": ").with_context(|| format!("no evidence: {line}"))?;
        let (place, count) = place.rsplit_once(' ').with_context(|| format!("no count: {line}"))?;
        ensure!(evidence.split_whitespace().count() >= 3, "no evidence: {line}");
        listed.insert(place.to_owned(), count.parse::<usize>()?);
    }
    let new = places.counts.iter().filter(|(place, count)| listed.get(*place) != Some(count));
    let new = String::from_iter(new.map(|(place, count)| format!("{place} {count}: \n")));
    ensure!(new.is_empty(), "say in removals.txt what proves that these places lose no data:\n{new}");
    listed.retain(|place, _| !places.counts.contains_key(place));
    ensure!(listed.is_empty(), "these places no longer exist: {listed:?}");
    Ok(())
}
