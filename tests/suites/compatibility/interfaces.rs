//! What clients, scripts and configuration files rely on.

use std::process::Command;

use anyhow::Result;
use clap::CommandFactory;
use elastickv_admin::command_list::Cli;
use elastickv_admin::error::Code;
use elastickv_admin::schema::KINDS;
use elastickv_tests::{process, workspace};
use elastickv_types::ErrorReason;
use prost::Message;
use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use serde_json::Value;

use super::{Promises, check_promises};

#[test]
fn grpc_keeps_its_methods_and_fields() -> Result<()> {
    let mut promises =
        Promises::from_iter(ErrorReason::ALL.iter().map(|reason| format!("reason {}", reason.name())));
    for file in FileDescriptorSet::decode(elastickv_proto::DESCRIPTORS)?.file {
        add_types(file.package(), &file.message_type, &file.enum_type, &mut promises);
        for service in &file.service {
            for method in &service.method {
                let stream = |is_stream| if is_stream { "stream " } else { "" };
                let input = [stream(method.client_streaming()), method.input_type()].concat();
                let output = [stream(method.server_streaming()), method.output_type()].concat();
                promises.insert(format!(
                    "rpc {}.{}/{}({input}) -> {output}",
                    file.package(),
                    service.name(),
                    method.name()
                ));
            }
        }
    }
    check_promises("grpc.txt", &promises)
}

fn add_types(
    parent: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    promises: &mut Promises,
) {
    for message in messages {
        let name = format!("{parent}.{}", message.name());
        add_types(&name, &message.nested_type, &message.enum_type, promises);
        for field in &message.field {
            let kind =
                field.type_name.clone().unwrap_or_else(|| format!("{:?}", field.r#type()).to_lowercase());
            let label = match field.oneof_index {
                _ if field.label() == Label::Repeated => "repeated ".to_owned(),
                _ if field.proto3_optional() => "optional ".to_owned(),
                Some(index) => format!("oneof {} ", message.oneof_decl[index as usize].name()),
                None => String::new(),
            };
            promises.insert(format!("{name}.{} = {}: {label}{kind}", field.name(), field.number()));
        }
    }
    for choice in enums {
        let values = choice.value.iter();
        promises.extend(
            values.map(|value| format!("{parent}.{}.{} = {}", choice.name(), value.name(), value.number())),
        );
    }
}

#[test]
fn json_documents_keep_their_fields() -> Result<()> {
    let mut promises = Promises::new();
    for kind in KINDS {
        let schema = kind.schema();
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            // All kinds of one form share the other fields.
            let owner = if ["data", "item", "kind"].contains(&&**name) { kind.name } else { kind.form };
            add_fields(&schema, field, &format!("{owner} /{name}"), &mut promises);
        }
    }
    check_promises("json.txt", &promises)
}

/// The schemas that a value may match, without references.
fn alternatives<'a>(root: &'a Value, schema: &'a Value) -> Vec<&'a Value> {
    let referenced = schema["$ref"].as_str().and_then(|target| root.pointer(target.trim_start_matches('#')));
    let listed = ["anyOf", "oneOf", "allOf"].into_iter().filter_map(|name| schema[name].as_array()).flatten();
    listed.chain(referenced).flat_map(|part| alternatives(root, part)).chain([schema]).collect()
}

/// A field that may be absent has a `?`. All types of a value are on one line, because a new one would break readers.
fn add_fields(root: &Value, schema: &Value, path: &str, promises: &mut Promises) {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
    let mut types = Promises::new();
    for schema in alternatives(root, schema) {
        types.extend(list(&schema["type"]).iter().filter_map(Value::as_str).map(str::to_owned));
        let values = [&schema["enum"], &schema["const"]].into_iter().flat_map(list);
        promises.extend(values.filter(|value| !value.is_null()).map(|value| format!("{path} = {value}")));
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let mark =
                if list(&schema["required"]).iter().any(|required| required == name) { "" } else { "?" };
            add_fields(root, field, &format!("{path}/{name}{mark}"), promises);
        }
        for items in
            [&schema["items"], &schema["additionalProperties"]].into_iter().filter(|items| items.is_object())
        {
            add_fields(root, items, &format!("{path}/*"), promises);
        }
    }
    if !types.is_empty() {
        promises.insert(format!("{path}: {}", Vec::from_iter(types).join(" or ")));
    }
}

#[test]
fn commands_settings_and_errors_keep_their_names() -> Result<()> {
    let describe = |code: &Code| format!("{code} {} exits with {}", code.entry().name, code.exit().code());
    let mut promises = Promises::from_iter(Code::ALL.iter().map(describe));
    add_command("elastickv-admin", &Cli::command(), &mut promises);
    for line in ["elastickv", "elastickv dev", "elastickv config check"] {
        let help = process::run(
            Command::new(workspace::testing_server()?).args(line.split(' ').skip(1)).arg("--help"),
        )?;
        promises.extend(variables("elastickv", &help));
        let flags = help.lines().filter_map(|line| line.strip_prefix("      --")?.split(' ').next());
        promises.extend(
            flags.filter(|flag| !flag.starts_with("testing-")).map(|flag| format!("{line} --{flag}")),
        );
    }
    check_promises("commands.txt", &promises)
}

/// The environment variables that a help text names.
fn variables(program: &str, help: &str) -> Promises {
    let words =
        help.split(|letter: char| !letter.is_ascii_uppercase() && !letter.is_ascii_digit() && letter != '_');
    let names = words.filter(|word| word.starts_with("ELASTICKV_") && !word.contains("TESTING"));
    names.map(|name| format!("{program} has the variable {name}")).collect()
}

fn add_command(line: &str, command: &clap::Command, promises: &mut Promises) {
    promises.insert(line.to_owned());
    promises.extend(command.get_all_aliases().map(|alias| format!("{line} has the alias {alias}")));
    promises.extend(variables("elastickv-admin", &command.clone().render_long_help().to_string()));
    for argument in command.get_arguments() {
        let flags = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
        promises.extend(flags.map(|flag| format!("{line} --{flag}")));
        promises.extend(argument.get_short().map(|flag| format!("{line} -{flag}")));
    }
    for part in command.get_subcommands() {
        add_command(&format!("{line} {}", part.get_name()), part, promises);
    }
}
