//! Checks the OpenAPI description (`/openapi.json`) against the server: every response is
//! described, and everything described is served.

use std::collections::BTreeSet;

use ringlane_harness::resp;
use serde_json::{Value, json};

use super::bodies::in_chunks;
use super::*;

/// Statuses that take users, a failing cluster or a full node, and have their tests with those.
const ELSEWHERE: [&str; 6] = ["401", "429", "503", "504", "507", "default"];
/// Headers that belong to every response or to its framing.
const COMMON: [&str; 6] = [
    "Cache-Control",
    "Connection",
    "Content-Length",
    "Content-Type",
    "Cross-Origin-Resource-Policy",
    "Transfer-Encoding",
];
const JSON: &str = "Content-Type: application/json";

/// Requests, each a line, a field and a body. `TAG` stands for the ETag of the key `known`.
const REQUESTS: &[(&str, &str, &str)] = &[
    ("GET /cache/known?consistency=all", "If-None-Match: TAG", ""),
    ("HEAD /cache/known", "If-None-Match: TAG", ""),
    ("GET /cache/known", "Range: bytes=1-2\r\nIf-Range: TAG", ""),
    ("GET /cache/known", "Range: bytes=99-", ""),
    ("GET /cache/known", "If-Match: \"987654321\"", ""),
    ("HEAD /cache/known", "If-Match: TAG", ""),
    ("GET /cache/long", "", ""),
    ("HEAD /cache/long", "", ""),
    ("GET /cache/list", "", ""),
    ("GET /cache/a", "", ""),
    ("HEAD /cache/a", "", ""),
    ("DELETE /cache/a", "", ""),
    ("POST /cache/a/incr", "If-Match: TAG", ""),
    ("POST /cache/a/incr?by=-2&ttl=100", "", ""),
    ("POST /cache/a/incr", "If-Match: \"987654321\"", ""),
    ("POST /cache/known/incr", "", ""),
    ("PUT /cache/a", "If-None-Match: *", "1"),
    ("PUT /cache/a", "If-Match: *\r\nRinglane-TTL: 100", "\0"),
    ("GET /cache/a", "", ""),
    ("DELETE /cache/a", "If-Match: \"987654321\"", ""),
    ("DELETE /cache/a", "", ""),
    ("PUT /cache/b", JSON, r#"{"valueBase64": "AA==", "ttl": 5}"#),
    ("POST /cache/batch", "", "{}"),
    (
        "POST /cache/batch?consistency=one",
        JSON,
        r#"{"operations": [{"op": "set", "key": "b", "value": [1], "ttl": 5}, {"op": "get", "key": "b"},
            {"op": "delete", "key": "b", "version": "987654321"}, {"op": "get", "key": "long"}]}"#,
    ),
    ("POST /cache/batch", JSON, r#"{"keys": ["known", "absent"]}"#),
    ("GET /openapi.json", "", ""),
    ("GET /health", "", ""),
    ("GET /safe-to-stop", "", ""),
    ("GET /stats", "", ""),
    ("GET /metrics", "", ""),
    ("GET /cluster/status", "", ""),
    ("GET /cluster/distribution", "", ""),
];

struct Description {
    root: Value,
    /// The operations seen, with the statuses that they returned and the parameters that they took.
    seen: BTreeSet<(String, String)>,
}

impl Description {
    fn resolve<'v>(&'v self, value: &'v Value) -> &'v Value {
        value["$ref"].as_str().map_or(value, |to| self.root.pointer(&to[1..]).expect(to))
    }

    /// Whether `value` fits a schema, by the keywords that the description uses.
    fn fits(&self, value: &Value, schema: &Value) -> bool {
        let schema = self.resolve(schema).as_object().expect("a schema");
        let fields = || value.as_object().into_iter().flatten();
        let elements = || value.as_array().into_iter().flatten();
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let is_kind = |name: &Value| name == kind || (name == "number" && value.is_number());
        schema.iter().all(|(keyword, rule)| match &**keyword {
            "type" => is_kind(rule) || list(rule).any(is_kind),
            "const" => value == rule,
            "minimum" => value.as_f64() >= rule.as_f64(),
            "maximum" => value.as_f64() <= rule.as_f64(),
            "minLength" => value.as_str().map(|text| text.len() as u64) >= rule.as_u64(),
            "maxItems" => Some(elements().count() as u64) <= rule.as_u64(),
            "items" => elements().all(|element| self.fits(element, rule)),
            "required" => list(rule).all(|name| fields().any(|(field, _)| name == field)),
            "properties" => {
                fields().all(|(name, it)| rule.get(name).is_none_or(|rule| self.fits(it, rule)))
            }
            "additionalProperties" => {
                fields().all(|(name, _)| schema["properties"].get(name).is_some())
            }
            "oneOf" => list(rule).filter(|one| self.fits(value, one)).count() == 1,
            "description" | "contentEncoding" | "pattern" => true,
            _ => panic!("{keyword} is not checked"),
        })
    }

    /// The names of the parameters of an operation on a path.
    fn parameters(&self, path: &Value, operation: &Value) -> Vec<String> {
        let all = list(&path["parameters"]).chain(list(&operation["parameters"]));
        let optional = all.map(|it| self.resolve(it)).filter(|it| it["in"] != "path");
        optional.map(|it| it["name"].as_str().expect("a name").to_owned()).collect()
    }

    /// Checks an exchange against the description of its operation.
    fn check(&mut self, (line, fields, body): (&str, &str, &str), reply: &HttpResponse) {
        let (method, target) = line.split_once(' ').expect("two words");
        let template = match target.split('?').next().expect("a path") {
            path if self.root["paths"].get(path).is_some() => path,
            path if path.ends_with("/incr") => "/cache/{key}/incr",
            _ => "/cache/{key}",
        };
        let path = &self.root["paths"][template];
        let (operation, status) = (&path[method.to_lowercase()], reply.status.to_string());
        let described =
            operation["responses"].get(&status).or(operation["responses"].get("default"));
        let described = self.resolve(described.unwrap_or_else(|| panic!("{line}: {status}")));
        for name in reply.field_names().filter(|name| !COMMON.contains(name)) {
            assert!(described["headers"].get(name).is_some(), "{line}: {status} has {name}");
        }
        if let Some(media_type) = reply.field("Content-Type").filter(|_| method != "HEAD") {
            let content = &described["content"][media_type.split(';').next().expect("a type")];
            assert!(content.is_object(), "{line}: {status} is {media_type}");
            let fits =
                media_type != "application/json" || self.fits(&reply.json(), &content["schema"]);
            assert!(fits, "{line}: {}", reply.json());
        }
        if fields.contains(JSON) && reply.status == 200 {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            assert!(self.fits(&serde_json::from_str(body).expect("JSON"), schema), "{body}");
        }
        let mut seen = self.parameters(path, operation);
        let is_used = |name: &String| {
            target.contains(&format!("{name}=")) || fields.contains(&format!("{name}:"))
        };
        seen.retain(|name| reply.status != 400 && is_used(name));
        let id = operation["operationId"].to_string();
        self.seen.extend(seen.into_iter().chain([status]).map(|what| (id.clone(), what)));
    }

    fn assert_all_seen(&self) {
        for path in self.root["paths"].as_object().expect("paths").values() {
            for operation in path.as_object().expect("methods").values().filter(|it| it.is_object())
            {
                let statuses = operation["responses"].as_object().expect("responses").keys();
                let statuses = statuses.filter(|status| !ELSEWHERE.contains(&status.as_str()));
                for what in statuses.cloned().chain(self.parameters(path, operation)) {
                    let wanted = (operation["operationId"].to_string(), what);
                    let needs_cluster = wanted.0.contains("clusterDistribution");
                    assert!(needs_cluster || self.seen.contains(&wanted), "never seen: {wanted:?}");
                }
            }
        }
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[test]
fn the_server_does_what_it_describes() {
    let (server, port) = start(&["-I", "2m"]);
    let (mut http, mut redis) = (connect(port), server.connect());
    let root = ask(&mut http, "GET /openapi.json", "", b"").json();
    let mut description = Description { root, seen: BTreeSet::new() };
    redis.send(&resp::command(&["RPUSH", "list", "a"]));
    assert_eq!(redis.line(), ":1");
    server.connect().store("long", &vec![b'v'; 300_000]);
    let known = ask(&mut http, "PUT /cache/known", "", b"value");
    let mut exchange = |line: &str, fields: &str, body: &str| {
        let fields = fields.trim().replace("TAG", known.field("ETag").expect("a token"));
        let reply = ask(&mut http, line, &fields, body.as_bytes());
        description.check((line, &fields, body), &reply);
    };
    for accept in ["", "Accept: application/json"] {
        for (line, field, body) in REQUESTS {
            exchange(line, &format!("{field}\r\n{accept}"), body);
        }
        for line in ["GET c", "HEAD c", "PUT c", "POST c/incr", "DELETE c", "POST batch"] {
            let line = line.replace(' ', " /cache/");
            for query in ["consistency=quorum", "ttl=9", "unknown"] {
                exchange(&format!("{line}?{query}"), accept, "");
            }
            exchange(&line, &format!("Ringlane-TTL: 9\r\n{accept}"), "");
            exchange(&line, &format!("Origin: null\r\n{accept}"), "");
        }
    }
    exchange("GET /openapi.json", "Origin: null", "");
    let long = json!({ "value": "v".repeat(300_000) }).to_string();
    ["PUT /cache/a", "POST /cache/batch"].iter().for_each(|line| exchange(line, JSON, &long));
    http.send(&in_chunks("PUT /cache/a", "", &vec![0; 3 << 19], 1 << 16));
    description.check(("PUT /cache/a", "", ""), &read_reply(&mut http, true));
    description.assert_all_seen();
}
