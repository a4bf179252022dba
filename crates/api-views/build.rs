//! Generates a view for each type of the schema table, with an accessor for each field.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::{env, fs};

use heck::{ToSnakeCase, ToUpperCamelCase};

const TABLE: &str = "../api/src/type_info.txt";

/// API groups and versions that nothing reads through views. Leaving them out shortens the build.
const SKIPPED: &[&str] = &[".events.", ".flowcontrol.", ".apiregistration."];

/// The API groups whose views can also change fields.
const WRITABLE: &[&str] = &[".core.v1.", ".meta.v1."];

/// Types whose name belongs to another type. They get their group as a prefix.
const PREFIXED: &[&str] = &[
    "admissionregistration.v1.ServiceReference",
    "admissionregistration.v1.WebhookClientConfig",
    "autoscaling.v1.CrossVersionObjectReference",
    "autoscaling.v1.HorizontalPodAutoscaler",
    "autoscaling.v1.HorizontalPodAutoscalerSpec",
    "autoscaling.v1.HorizontalPodAutoscalerStatus",
    "core.v1.ResourceClaim",
    "discovery.v1.EndpointPort",
    "storage.v1.TokenRequest",
];

/// Field names that are Rust keywords. They get an underscore as a suffix.
const KEYWORDS: &[&str] = &["continue", "enum", "ref", "type"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={TABLE}");
    let table = fs::read_to_string(TABLE)?;
    let lines: Vec<&str> = table.lines().filter(|line| !line.starts_with('#')).collect();

    let mut code = String::new();
    let mut markers = BTreeSet::new();

    // A block is a type's name, followed by its indented fields.
    for block in lines.chunk_by(|_, next| next.starts_with(' ')) {
        let full = block[0].split(' ').next().unwrap_or_default();
        if SKIPPED.iter().any(|group| full.contains(group)) {
            continue;
        }

        let name = type_name(full);
        writeln!(code, "/// `{full}`.\npub type {name} = Typed<marker::{name}>;\nimpl {name} {{")?;
        for line in &block[1..] {
            let [field, _, shape, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                return Err(format!("{TABLE}: malformed field: {line}").into());
            };

            readers(&mut code, field, shape)?;
            if WRITABLE.iter().any(|group| full.contains(group)) {
                writers(&mut code, field, shape)?;
            }
        }
        code.push_str("}\n");
        markers.insert(format!("pub enum {name} {{}}\n"));
    }
    writeln!(code, "#[doc(hidden)]\npub mod marker {{\n{}}}", String::from_iter(markers))?;
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("views.rs"), code)?)
}

fn type_name(full: &str) -> String {
    let mut parts = full.rsplit('.');
    let name = parts.next().unwrap_or_default();
    let group = parts.nth(1).filter(|_| PREFIXED.iter().any(|end| full.ends_with(end)));
    format!("{}{name}", group.unwrap_or_default().to_upper_camel_case())
}

fn method_name(field: &str) -> String {
    field.replace("IPs", "Ips").replace("CIDRs", "Cidrs").replace("URLs", "Urls").to_snake_case()
}

fn writers(code: &mut String, field: &str, shape: &str) -> std::fmt::Result {
    let name = method_name(field);
    writeln!(code, "/// Sets `{field}`.")?;
    writeln!(code, "pub fn set_{name}(&mut self, value: impl ToValue) {{ self.0[{field:?}] = value.to_value(); }}")?;

    let (result, writer) = match shape {
        _ if shape.starts_with('@') => (type_name(shape), "object"),
        _ if shape.starts_with("[]@") => (format!("[{}]", type_name(shape)), "objects"),
        _ => return Ok(()),
    };
    writeln!(code, "/// `{field}`, for changing it.\n#[inline]")?;
    writeln!(code, "pub fn {name}_mut(&mut self) -> &mut {result} {{ write::{writer}(&mut self.0, {field:?}) }}")
}

fn readers(code: &mut String, field: &str, shape: &str) -> std::fmt::Result {
    let name = method_name(field);
    let (result, reader, has_option) = match shape {
        "string" | "bytes" | "time" | "microtime" | "quantity" => ("&str".into(), "string", true),
        "int32" | "int64" => ("i64".into(), "integer", true),
        "bool" => ("bool".into(), "boolean", true),
        _ if shape.starts_with('@') => (format!("&{}", type_name(shape)), "object", true),
        _ if shape.starts_with("[]@") => (format!("&[{}]", type_name(shape)), "objects", false),
        _ if shape.starts_with("[]") => ("&[Value]".into(), "list", false),
        _ if shape.starts_with("{}") => ("&Map".into(), "map", false),
        _ => ("&Value".into(), "value", true),
    };
    let suffix = if KEYWORDS.contains(&name.as_str()) { "_" } else { "" };
    let mut method = |name: &str, result: &str, reader: &str| {
        writeln!(
            code,
            "/// `{field}`.\n#[inline] pub fn {name}(&self) -> {result} {{ read::{reader}(&self.0, {field:?}) }}"
        )
    };
    if has_option {
        method(&format!("{name}_opt"), &format!("Option<{result}>"), &format!("{reader}_opt"))?;
    }
    method(&format!("{name}{suffix}"), &result, reader)
}
