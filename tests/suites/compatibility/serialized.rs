//! The bytes of stored records and of the calls between members.
//!
//! These bytes follow from the definitions of the types, and from the encoder. One test pins every definition, and the
//! other pins the bytes of each kind of value (ADR 100).

use std::collections::BTreeMap;
use std::fs;
use std::num::NonZeroU32;
use std::ops::Bound;
use std::time::Duration;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use elastickv_store::{Consistency, ReadAt, StoreError, serialized};
use elastickv_tests::workspace;
use elastickv_types::{GroupId, NodeName, RangeId, RequestId, Span, Timestamp};
use quote::ToTokens;
use syn::visit::{self, Visit};
use syn::{Attribute, Fields, ImplItem};

use super::{Promises, check_promises};

/// An implementation of one of these traits defines a call.
const CALL_TRAITS: [&str; 3] = ["Procedure", "LeaderCommand", "CommandSet"];

#[test]
fn records_and_calls_keep_their_definitions() -> Result<()> {
    let mut collector = Collector::default();
    for entry in elastickv_sys::dir_tree::list(&workspace::root().join("server"))
        .map_err(|error| anyhow!("{error:?}"))?
    {
        let path = entry.path.strip_prefix(workspace::root())?.to_string_lossy().into_owned();
        let Some((package, file)) = path.split_once("/src/") else { continue };
        if file.ends_with(".rs") && !file.split('/').any(|part| part.starts_with("test")) {
            collector.package = package.rsplit('/').next().unwrap_or_default().to_owned();
            collector.visit_file(&syn::parse_file(&fs::read_to_string(&entry.path)?)?);
        }
    }
    check_promises("serialized.txt", &collector.finish())
}

#[test]
fn each_kind_of_value_keeps_its_bytes() -> Result<()> {
    let read = (Bytes::from("key"), ReadAt::Newest, Consistency::Stale);
    let examples = [
        ("the request of kv.get", serialized::encode(&read)),
        ("results", serialized::encode(&[Ok(()), Err(StoreError::NoLeader)])),
        ("numbers", serialized::encode(&(1_u8, 300_u64, -2_i64, 1_u128, 0.5_f64, NonZeroU32::MAX))),
        ("options", serialized::encode(&[None, Some(true)])),
        ("collections", serialized::encode(&BTreeMap::from([("a", vec![[1_u8, 200]])]))),
        ("a duration", serialized::encode(&Duration::from_millis(1500))),
        ("bounds", serialized::encode(&(1..2, Bound::Included(3), Span::with_prefix(b"a")))),
        ("a timestamp", serialized::encode(&Timestamp::from_unix_ms(1))),
        ("ids", serialized::encode(&(GroupId::CONTROL, RangeId::new(7), RequestId::from_bytes([9; 16])))),
        ("a name", serialized::encode(&"n1".parse::<NodeName>()?)),
    ];
    check_promises(
        "bytes.txt",
        &examples.map(|(name, bytes)| format!("{name}: {}", hex::encode(bytes))).into(),
    )
}

#[test]
fn only_compatible_changes_keep_the_promises() -> Result<()> {
    const SOURCE: &str = r#"
        #[derive(Serialize, Deserialize)] struct Record { size: Size, age: u64, }
        #[derive(Serialize, Deserialize)] enum Mode { Read, Write(u8) }
        #[derive(PartialOrd, Ord, Serialize, Deserialize)] enum Role { Guest, Owner }
        #[derive(Serialize, Deserialize)] enum Tag { Part = b'p' }
        type Size = u32;
        impl Procedure for Get { const NAME: &'static str = "get"; type Request = (Mode, bool); }"#;
    const OPTIONAL: &str = r#"#[serde(default, skip_serializing_if = "Option::is_none")] added: Option<u8>,"#;
    let promises = |source: &str| {
        let mut collector = Collector::default();
        collector.visit_file(&syn::parse_file(source)?);
        anyhow::Ok(collector.finish())
    };
    for (old, new, is_compatible) in [
        ("age: u64,", &*format!("age: u64, {OPTIONAL}"), true),
        ("Read,", "Scan, Read,", true),
        ("age", "/** In seconds. */ pub age", true),
        ("age: u64,", &format!("{OPTIONAL} age: u64,"), false),
        ("age: u64,", "age: u64, added: Option<u8>", false),
        ("size: Size, age: u64", "age: u64, size: Size", false),
        ("Guest, Owner", "Guest, Owner, Auditor", true),
        ("Guest, Owner", "Owner, Guest", false),
        ("b'p'", "b'q'", false),
        ("u32", "String", false),
        ("Write(u8)", "Put(u8)", false),
        ("\"get\"", "\"read\"", false),
        ("Mode, bool", "Mode, bool, u8", false),
    ] {
        assert_eq!(
            promises(SOURCE)?.is_subset(&promises(&SOURCE.replace(old, new))?),
            is_compatible,
            "{new}"
        );
    }
    Ok(())
}

#[derive(Default)]
struct Collector {
    package: String,
    promises: Promises,
    /// The name and the line of each type alias.
    aliases: Vec<(String, String)>,
}

fn text(tokens: impl ToTokens) -> String {
    let compact = tokens.to_token_stream().to_string().replace(' ', "");
    compact.replace(",>", ">").replace(",)", ")").replace(',', ", ")
}

fn attributes(all: &[Attribute], names: &[&str]) -> String {
    let wanted = all.iter().filter(|attribute| names.iter().any(|name| attribute.path().is_ident(name)));
    wanted.map(|attribute| text(attribute) + " ").collect()
}

/// A type with only one direction belongs to a client protocol or a configuration file.
fn is_serialized(all: &[Attribute]) -> bool {
    let derives = attributes(all, &["derive"]);
    (derives.contains("Serialize") && derives.contains("Deserialize"))
        || derives.contains("Message")
        || derives.contains("Oneof")
}

fn encoding_options(all: &[Attribute]) -> String {
    attributes(all, &["serde", "prost"])
}

impl Collector {
    fn add(&mut self, line: &str) {
        self.promises.insert(format!("{}: {}", self.package, line.trim_end()));
    }

    /// The required fields share a line, so that no further one can be added. Each optional field at the end has its own.
    fn add_fields(&mut self, name: &str, options: &str, fields: &Fields) {
        let described = fields.members().zip(fields).map(|(member, field)| {
            format!("{}{}: {}", encoding_options(&field.attrs), text(member), text(&field.ty))
        });
        let mut required = Vec::from_iter(described.filter(|field| !field.contains("serde(skip)")));
        let is_named = matches!(fields, Fields::Named(_));
        while let Some(field) = required
            .pop_if(|field| is_named && field.contains("default") && field.contains("skip_serializing_if"))
        {
            self.add(&format!("{name} has as field {}: {field}", required.len()));
        }
        let list =
            if matches!(fields, Fields::Unit) { String::new() } else { format!("[{}]", required.join(", ")) };
        self.add(&format!("{name}{list} {options}"));
    }

    /// Adds the aliases that the other lines use.
    fn finish(mut self) -> Promises {
        loop {
            let words =
                self.promises.iter().flat_map(|line| line.split(|letter: char| !letter.is_alphanumeric()));
            let words = Promises::from_iter(words.map(str::to_owned));
            let used = Vec::from_iter(self.aliases.extract_if(.., |(name, _)| words.contains(name)));
            if used.is_empty() {
                return self.promises;
            }
            self.promises.extend(used.into_iter().map(|(_, line)| line));
        }
    }
}

impl Visit<'_> for Collector {
    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        if !attributes(&item.attrs, &["cfg"]).contains("test") {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_struct(&mut self, item: &syn::ItemStruct) {
        if is_serialized(&item.attrs) {
            self.add_fields(&text(&item.ident), &encoding_options(&item.attrs), &item.fields);
        }
    }

    fn visit_item_enum(&mut self, item: &syn::ItemEnum) {
        if !is_serialized(&item.attrs) {
            return;
        }
        // The order of the variants is also that of a stored map or set.
        let is_ordered = attributes(&item.attrs, &["derive"]).contains(" Ord");
        for (position, variant) in item.variants.iter().enumerate() {
            let name = format!("{}::{}", item.ident, variant.ident);
            let options = encoding_options(&item.attrs) + &encoding_options(&variant.attrs);
            self.add_fields(&name, &options, &variant.fields);
            if let Some((_, value)) = &variant.discriminant {
                self.add(&format!("{name} = {}", text(value)));
            } else if is_ordered {
                self.add(&format!("{name} has the position {position}"));
            }
        }
    }

    fn visit_item_type(&mut self, item: &syn::ItemType) {
        let line =
            format!("{}: type {}{} = {}", self.package, item.ident, text(&item.generics), text(&item.ty));
        self.aliases.push((text(&item.ident), line));
    }

    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        visit::visit_item_impl(self, item);
        let implemented = item.trait_.as_ref().and_then(|(path, _)| path.segments.last());
        let Some(kind) =
            implemented.map(|last| text(&last.ident)).filter(|name| CALL_TRAITS.contains(&&**name))
        else {
            return;
        };
        let mut parts = Vec::from_iter(item.items.iter().filter_map(|part| match part {
            ImplItem::Const(name) if name.ident == "NAME" || name.ident == "PROCEDURE" => {
                Some(text(&name.expr))
            }
            ImplItem::Type(message) => Some(format!("{} = {}", message.ident, text(&message.ty))),
            _ => None,
        }));
        // A command is its own request.
        parts.extend((kind == "LeaderCommand").then(|| format!("Request = {}", text(&item.self_ty))));
        parts.sort();
        self.add(&format!("call {}", parts.join("; ")));
    }
}
