//! Generates the statics for `src/schema.rs`, which describe the messages of etcd's RPCs.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

/// Generates a table of the methods outside `excluded_packages`, and the descriptors of their messages.
pub(crate) fn generate(
    set: &FileDescriptorSet,
    excluded_packages: &[&str],
) -> Result<String, Box<dyn Error>> {
    let mut types = Types::default();
    for file in &set.file {
        let package = format!(".{}", file.package());
        file.enum_type.iter().for_each(|known| types.add_enum(&package, known));
        file.message_type.iter().for_each(|known| types.add_message(&package, known));
    }
    let mut calls = String::new();
    let mut wanted = Vec::new();
    for file in set.file.iter().filter(|file| !excluded_packages.contains(&file.package())) {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let request = method.input_type();
                let response = method.output_type();
                writeln!(
                    calls,
                    "Call {{ path: {path:?}, request: &{}, response: &{} }},",
                    identifier(request),
                    identifier(response)
                )?;
                wanted.extend([request.to_owned(), response.to_owned()]);
            }
        }
    }
    let mut out = format!("/// Every method of etcd.\npub static CALLS: &[Call] = &[\n{calls}];\n");
    let mut written = BTreeSet::new();
    while let Some(name) = wanted.pop() {
        if written.insert(name.clone()) {
            types.write(&name, &mut wanted, &mut out)?;
        }
    }
    Ok(out)
}

/// Every type by its full name, which begins with a dot.
#[derive(Default)]
struct Types<'s> {
    messages: BTreeMap<String, &'s DescriptorProto>,
    enums: BTreeMap<String, &'s EnumDescriptorProto>,
}

impl<'s> Types<'s> {
    fn add_message(&mut self, scope: &str, message: &'s DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        message.enum_type.iter().for_each(|known| self.add_enum(&name, known));
        message.nested_type.iter().for_each(|known| self.add_message(&name, known));
        self.messages.insert(name, message);
    }

    fn add_enum(&mut self, scope: &str, known: &'s EnumDescriptorProto) {
        self.enums.insert(format!("{scope}.{}", known.name()), known);
    }

    fn write(&self, name: &str, wanted: &mut Vec<String>, out: &mut String) -> Result<(), Box<dyn Error>> {
        if let Some(known) = self.enums.get(name) {
            let values: Vec<_> = known.value.iter().map(|value| (value.name(), value.number())).collect();
            writeln!(out, "static {}: Enum = Enum(&{values:?});", identifier(name))?;
            return Ok(());
        }
        let message = self.messages.get(name).ok_or_else(|| format!("unknown type {name}"))?;
        let full_name = &name[1..];
        writeln!(out, "static {}: Message = Message {{ name: {full_name:?}, fields: &[", identifier(name))?;
        for field in &message.field {
            let oneof = field.oneof_index.map(|at| {
                let of = message.oneof_decl.get(at as usize).map_or("", |declared| declared.name());
                format!("{full_name}.{of}")
            });
            writeln!(
                out,
                "Field {{ number: {}, name: {:?}, json_name: {:?}, kind: {}, repeated: {}, oneof: {oneof:?} }},",
                field.number(),
                field.name(),
                field.json_name(),
                kind(field, wanted)?,
                field.label() == Label::Repeated,
            )?;
        }
        writeln!(out, "] }};")?;
        Ok(())
    }
}

fn kind(field: &FieldDescriptorProto, wanted: &mut Vec<String>) -> Result<String, Box<dyn Error>> {
    let plain = match field.r#type() {
        Type::Bool => "Bool",
        Type::Int32 => "Int32",
        Type::Uint32 => "Uint32",
        Type::Int64 => "Int64",
        Type::Uint64 => "Uint64",
        Type::String => "String",
        Type::Bytes => "Bytes",
        named @ (Type::Enum | Type::Message) => {
            wanted.push(field.type_name().to_owned());
            return Ok(format!("Kind::{named:?}(&{})", identifier(field.type_name())));
        }
        other => return Err(format!("{}: unsupported field type {other:?}", field.name()).into()),
    };
    Ok(format!("Kind::{plain}"))
}

/// `.etcdserverpb.RangeRequest` as the name of a static.
fn identifier(name: &str) -> String {
    name.trim_start_matches('.').replace('.', "__").to_uppercase()
}
