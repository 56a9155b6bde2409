//! Replaces prost's derive macros in the output of prost-build with the macros of `src/macros.rs`.
//!
//! It handles the kinds of fields that the `.proto` files have, and panics on any other.

/// Rewrites one generated file.
pub(crate) fn replace(code: &str) -> String {
    let mut out = String::new();
    let mut lines = code.lines();
    while let Some(line) = lines.next() {
        if !line.trim_start().starts_with("#[derive(") {
            out += &format!("{line}\n");
            continue;
        }
        let mut attribute = line.to_owned();
        while !attribute.ends_with(")]") {
            attribute += lines.next().expect("the end of the attribute");
        }
        let indent = &line[..line.len() - line.trim_start().len()];
        let mut derives: Vec<_> = between(&attribute, "(", ")").split(',').map(str::trim).collect();
        let Some(derive) = derives.pop_if(|name| name.starts_with("::prost::")) else {
            out += &format!("{attribute}\n");
            continue;
        };
        let item = Item::parse(&mut lines, indent);
        let calls = match derive {
            "::prost::Message" => message(&item, &mut derives),
            "::prost::Oneof" => oneof(&item, &mut derives),
            "::prost::Enumeration" => enumeration(&item),
            other => panic!("{other} is not supported"),
        };
        out += &format!("{indent}#[derive({})]\n{}", derives.join(", "), item.code);
        out.extend(calls.iter().flat_map(|call| call.lines()).map(|line| format!("{indent}{line}\n")));
    }
    out
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let found = text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    found.unwrap_or_else(|| panic!("{text} has no {start}...{end}")).0
}

/// A struct or an enum.
#[derive(Default)]
struct Item<'a> {
    name: &'a str,
    /// Its declaration without prost's attributes.
    code: String,
    /// The fields or variants that have such an attribute, as declared.
    fields: Vec<Field<'a>>,
}

impl<'a> Item<'a> {
    fn parse(lines: &mut impl Iterator<Item = &'a str>, indent: &str) -> Item<'a> {
        let mut item = Item::default();
        let mut attribute = None;
        for line in lines {
            let text = line.trim_start();
            if let Some(arguments) = text.strip_prefix("#[prost(") {
                attribute = Some(arguments.strip_suffix(")]").expect("an attribute of one line"));
                continue;
            }
            item.code += &format!("{line}\n");
            if let Some(attribute) = attribute.take() {
                let name = text.trim_start_matches("pub ").split([':', '(']).next().unwrap_or_default();
                item.fields.push(Field::parse(name, attribute));
            } else if item.name.is_empty() && text.starts_with("pub ") {
                item.name = text.split(' ').nth(2).expect("`pub`, a keyword and a name");
            }
            if line.strip_prefix(indent) == Some("}") || text.ends_with(" {}") {
                break;
            }
        }
        item
    }

    /// A call of a macro with this item's name and a list, on one line if that is short.
    fn call(&self, name: &str, entries: impl IntoIterator<Item = String>) -> String {
        let entries: Vec<_> = entries.into_iter().collect();
        let list = match entries.join(", ") {
            line if line.is_empty() => line,
            line if line.len() <= 70 => format!(" {line} "),
            _ => format!("\n    {}\n", entries.join(",\n    ")),
        };
        format!("{name}!({} {{{list}}});", self.name)
    }
}

struct Field<'a> {
    name: &'a str,
    tags: Vec<u32>,
    /// As `message!` takes it.
    kind: String,
    enumeration: Option<&'a str>,
}

impl<'a> Field<'a> {
    /// `attribute` is, for example, `bytes = "bytes", repeated, tag = "1"`.
    fn parse(name: &'a str, attribute: &'a str) -> Field<'a> {
        let (kind, tags) = attribute.split_once(", tag").expect("a field has a number");
        assert!(tags.matches('=').count() == 1, "{attribute} is not supported");
        let tags = between(tags, "\"", "\"").split(", ").map(|tag| tag.parse().expect("a number")).collect();
        let argument = || between(kind, "\"", "\"");
        let first = kind.split([' ', ',']).next().unwrap_or_default();
        let enumeration = (first == "enumeration").then(argument);
        let module = if enumeration.is_some() { "int32" } else { first };
        let kind = match (module, kind.rsplit_once(", ").map(|(_, label)| label)) {
            ("oneof", _) => format!("oneof({})", argument()),
            ("map", _) => format!("map {}", argument().replace(',', "")),
            (_, None) => module.to_owned(),
            ("message", Some("optional")) => "optional message".to_owned(),
            ("message" | "bytes" | "string", Some("repeated")) => format!("repeated {module}"),
            (_, Some("repeated")) => format!("packed {module}"),
            _ => panic!("{attribute} is not supported"),
        };
        Field { name, tags, kind, enumeration }
    }

    fn entry(&self) -> String {
        let tags: Vec<_> = self.tags.iter().map(u32::to_string).collect();
        format!("{} => {}: {}", tags.join(" | "), self.name, self.kind)
    }
}

fn message(item: &Item<'_>, derives: &mut Vec<&str>) -> Vec<String> {
    let mut by_tag: Vec<_> = item.fields.iter().collect();
    by_tag.sort_by_key(|field| field.tags.iter().min());
    let mut calls = vec![item.call("message", by_tag.into_iter().map(Field::entry))];
    let mut shown = Vec::new();
    for Field { name, kind, enumeration, .. } in &item.fields {
        match enumeration {
            None => shown.push((*name).to_owned()),
            Some(path) if kind.starts_with("packed") => shown.push(format!("{name} as [{path}]")),
            Some(path) => {
                calls.push(item.call("getter", [format!("{name}: {path}")]));
                shown.push(format!("{name} as ({path})"));
            }
        }
    }
    if item.fields.iter().any(|field| field.enumeration.is_some()) {
        calls.push(item.call("debug", shown));
    } else {
        derives.push("Debug");
    }
    derives.push("Default");
    calls
}

fn oneof(item: &Item<'_>, derives: &mut Vec<&str>) -> Vec<String> {
    assert!(item.fields.iter().all(|field| field.enumeration.is_none()), "{} is not supported", item.name);
    derives.push("Debug");
    vec![item.call("oneof", item.fields.iter().map(Field::entry))]
}

fn enumeration(item: &Item<'_>) -> Vec<String> {
    let lines = item.code.lines().map(str::trim).filter(|line| !line.starts_with("//"));
    let variants = lines.filter_map(|line| line.strip_suffix(',')?.split_once(" = "));
    vec![item.call("enumeration", variants.map(|(name, number)| format!("{number} => {name}")))]
}
