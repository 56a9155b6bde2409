//! Sends a step through the JSON gateway. This shares no code with the gateway under test.

use std::io::BufRead;

use anyhow::Context;
use api::schema::{CALLS, Kind, Message};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::test_support::http;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Value, json};

use super::step::{Compared, Step, Summary};

/// Sends the step as JSON. Only the first message of a stream is read.
pub(super) async fn call(address: &str, step: &Step, token: Option<&str>) -> anyhow::Result<Summary> {
    let method = CALLS.iter().find(|method| method.path == step.path).context("a method without a schema")?;
    let body = json_of(&step.request, method.request)?.to_string();
    let token = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
    let head = format!("POST /v3/{} HTTP/1.0\r\n{token}Content-Length: {}\r\n\r\n", route(step), body.len());
    let address = address.to_owned();
    let exchange = tokio::task::spawn_blocking(move || {
        let (mut connection, mut line) = (http::Connection::open(address)?, String::new());
        connection.send(head + &body)?;
        let status = connection.read_head()?.status;
        // An HTTP/1.0 response has no chunk framing, so the first line of the body is the first message.
        connection.stream().read_line(&mut line).map(|_| (status, line))
    });
    let (status, line) = exchange.await??;
    let response = if line.is_empty() { Value::Null } else { serde_json::from_str(&line).context(line)? };
    anyhow::ensure!(response["message"] != "Not Found", "there is no path {}", route(step));
    Ok(match status {
        200 => summarize(step.compared, response),
        _ => Summary { text: format!("HTTP {status}: {response}"), revision: 0 },
    })
}

fn summarize(compared: Compared, mut response: Value) -> Summary {
    mask(&mut response);
    let header = &response.get("result").unwrap_or(&response)["header"];
    let revision = header["revision"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0);
    let text = match compared {
        Compared::Success => format!("Ok, {header}"),
        Compared::Keys => format!("Ok, {header}, {}", response["keys"]),
        Compared::Response | Compared::Alarms | Compared::Whole => format!("Ok, {response}"),
    };
    Summary { text, revision }
}

/// Masks cluster-specific fields and sorts unordered lists.
fn mask(value: &mut Value) {
    for (name, field) in value.as_object_mut().into_iter().flatten() {
        match (name.as_str(), field) {
            ("cluster_id" | "member_id" | "raft_term", Value::String(text)) => text.clear(),
            ("keys" | "alarms", Value::Array(list)) => list.sort_by_key(Value::to_string),
            (_, Value::Array(list)) => list.iter_mut().for_each(mask),
            (_, other) => mask(other),
        }
    }
}

/// The path below `/v3/`, which is mostly the service and the method.
fn route(step: &Step) -> String {
    let route = step.path.rsplit('.').next().unwrap_or_default().to_lowercase();
    let shorter = [
        ("watch/watch", "watch"),
        ("compact", "compaction"),
        ("lease/lease", "lease/"),
        ("auth/auth", "auth/"),
        ("/member", "/member/"),
        ("/user", "/user/"),
        ("/role", "/role/"),
        ("changepassword", "changepw"),
        ("grantrole", "grant"),
        ("revokerole", "revoke"),
        ("permission", ""),
    ];
    shorter.iter().fold(route, |route, (from, to)| route.replace(from, to))
}

/// Converts an encoded request to JSON. Repeated numeric fields are not supported.
fn json_of(mut bytes: &[u8], of: &Message) -> anyhow::Result<Value> {
    let mut object = json!({});
    while !bytes.is_empty() {
        let (tag, wire) = decode_key(&mut bytes)?;
        let field = of.fields.iter().find(|field| field.number == tag).context("an unknown field")?;
        let number = decode_varint(&mut bytes)?;
        let length = if wire == WireType::LengthDelimited { usize::try_from(number)? } else { 0 };
        let content = bytes.split_off(..length).context("a field is cut short")?;
        let value = match field.kind {
            Kind::Bool => json!(number != 0),
            Kind::Int32 | Kind::Uint32 | Kind::Enum(_) => json!(number.cast_signed()),
            Kind::Int64 => json!(number.cast_signed().to_string()),
            Kind::Uint64 => json!(number.to_string()),
            Kind::String => json!(std::str::from_utf8(content)?),
            Kind::Bytes => json!(STANDARD.encode(content)),
            Kind::Message(inner) => json_of(content, inner)?,
        };
        match &mut object[field.name] {
            Value::Array(list) => list.push(value),
            place if field.repeated => *place = json!([value]),
            place => *place = value,
        }
    }
    Ok(object)
}
