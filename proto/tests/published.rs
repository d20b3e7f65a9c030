//! Checks that the services for older clients keep their published field numbers, types and JSON names.

use std::collections::BTreeSet;

use elastickv_proto::DESCRIPTORS;
use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

const PUBLISHED: &str = include_str!("published.txt");
/// Types that this project has added. They are not in `published.txt`.
const EXTENSION_TYPES: [&str; 2] = ["ReadConsistency", "RegisteredWriter"];
const FIRST_EXTENSION_FIELD: i32 = 100;

fn last_part(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

fn scalar_or_name(field: &FieldDescriptorProto) -> String {
    match field.r#type() {
        Type::Message | Type::Enum => last_part(field.type_name()).to_owned(),
        scalar => scalar.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    }
}

fn type_of(field: &FieldDescriptorProto, message: &DescriptorProto) -> String {
    let name = scalar_or_name(field);
    let is_map = |entry: &&DescriptorProto| entry.name() == name && entry.options.is_some();
    match message.nested_type.iter().find(is_map).map(|map| map.field.as_slice()) {
        Some([key, value]) => format!("map<{},{}>", scalar_or_name(key), scalar_or_name(value)),
        _ if field.label() == Label::Repeated => format!("repeated {name}"),
        _ => name,
    }
}

/// The field's custom JSON name if it has one, otherwise its name in the .proto file.
fn name_of(field: &FieldDescriptorProto) -> &str {
    let same = field.json_name().to_lowercase() == field.name().replace('_', "");
    if same { field.name() } else { field.json_name() }
}

fn line(name: &str, parts: impl Iterator<Item = String>) -> String {
    format!("{name}: {}", parts.collect::<Vec<_>>().join(", ")).trim_end().to_owned()
}

fn enum_line(scope: &str, descriptor: &EnumDescriptorProto) -> String {
    let values = descriptor.value.iter().map(|value| format!("{} = {}", value.name(), value.number()));
    line(&format!("{scope}{}", descriptor.name()), values)
}

fn message_line(message: &DescriptorProto) -> String {
    let fields = message.field.iter().filter(|field| field.number() < FIRST_EXTENSION_FIELD);
    let format_field = |field| format!("{} {} = {}", type_of(field, message), name_of(field), field.number());
    line(message.name(), fields.map(format_field))
}

#[test]
fn compatible_messages_have_the_published_numbers() {
    let files = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
    let mut served = BTreeSet::new();
    for file in files.file.iter().filter(|file| file.package().is_empty()) {
        for service in &file.service {
            served.extend(service.method.iter().map(|method| {
                let (input, output) = (last_part(method.input_type()), last_part(method.output_type()));
                format!("{}/{}: {input} -> {output}", service.name(), method.name())
            }));
        }
        for message in &file.message_type {
            let scope = format!("{}.", message.name());
            served.extend(message.enum_type.iter().map(|descriptor| enum_line(&scope, descriptor)));
            served.insert(message_line(message));
        }
        served.extend(file.enum_type.iter().map(|descriptor| enum_line("", descriptor)));
    }
    let is_extension =
        |line: &String| EXTENSION_TYPES.iter().any(|name| line.starts_with(&format!("{name}:")));
    served.retain(|line| !is_extension(line));
    let published: BTreeSet<_> =
        PUBLISHED.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
    let differing: Vec<_> = served.symmetric_difference(&published).collect();
    assert!(differing.is_empty(), "{differing:#?}");
}
