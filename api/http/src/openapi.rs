//! The OpenAPI document, from the table of routes and the types of their bodies.

use std::sync::LazyLock;

use axum::http::Method;
use duet_client::limits;
use serde_json::{Map, Value, json};
use utoipa::{
    ToSchema,
    openapi::{RefOr, Schema},
};

use crate::{
    parameters::{Form, PARAMETERS, SESSION_HEADERS, VALUE_HEADERS, is_header},
    problem::Details,
    resources::deferred::Deferred,
    routes::{ROUTES, Route},
};

pub(crate) static TEXT: LazyLock<String> = LazyLock::new(|| format!("{}\n", document()));

const ABOUT_VALUES: &str = "The value, which is stored byte for byte with any Content-Type. A client that encodes \
    each body as JSON would store the quotes of a string: give openapi-fetch `bodySerializer: (body) => body`, and \
    read with `parseAs: \"text\"`. A batch takes and returns values within JSON.";
const ABOUT_ELEMENTS: &str = "With `member` or `field`, the value of that element; otherwise JSON. A client that \
    expects only JSON can use `has_member` or `get_field` in a batch instead.";

/// The schemas to which the document refers, by name.
type Schemas = Vec<(String, RefOr<Schema>)>;

/// The form of a body.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    /// A value as it is stored.
    Bytes,
    /// Decimal digits.
    Number,
    /// No body, but the version of a value in the headers.
    Version,
    Events,
    AnyJson,
    Json(fn(&mut Schemas) -> Value),
}

pub(crate) const fn json<T: ToSchema>() -> Shape {
    Shape::Json(reference::<T>)
}

fn reference<T: ToSchema>(schemas: &mut Schemas) -> Value {
    T::schemas(schemas);
    schemas.push((T::name().into(), T::schema()));
    reference_to(&T::name())
}

fn reference_to(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn document() -> Value {
    let mut paths = json!({});
    let mut schemas = Schemas::new();
    for route in ROUTES {
        paths[route.path][route.method.as_str().to_lowercase()] = operation(route, &mut schemas);
    }
    let problem = json!({
        "description": "An error. With the status 504, a write may have run. With any other, this request has not.",
        "headers": { "Retry-After": header("The seconds after which the same request may succeed.") },
        "content": { "application/problem+json": { "schema": reference::<Details>(&mut schemas) } },
    });
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Duet", "version": env!("CARGO_PKG_VERSION"), "description": "The manual is docs/http.md." },
        "paths": paths,
        "security": [{ "token": [] }, { "password": [] }, { "certificate": [] }, {}],
        "components": {
            "schemas": Map::from_iter(with_named_variants(schemas)),
            "responses": { "Problem": problem },
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer" },
                "password": { "type": "http", "scheme": "basic" },
                "certificate": { "type": "mutualTLS" },
            },
        },
    })
}

/// Gives each variant of an enum a schema of its own.
///
/// A generated client then has `PutStep(Put(…))` in place of `StepType1(StepType1Put(…))`, and a new variant renames
/// no other.
fn with_named_variants(schemas: Schemas) -> Vec<(String, Value)> {
    let mut named = Vec::new();
    for (enum_name, schema) in schemas {
        let mut schema = json!(schema);
        let mut extract = |name: String, part: &mut Value| {
            let extracted = std::mem::replace(part, reference_to(&name));
            named.push((name, extracted));
        };

        for variant in schema.get_mut("oneOf").and_then(Value::as_array_mut).into_iter().flatten() {
            let Some(tag) = variant["required"][0].as_str().map(str::to_owned) else { continue };
            let name = pascal_case(&tag);
            let fields = &mut variant["properties"][&tag];
            if fields["type"] == "object" {
                extract(name.clone(), fields);
            }
            extract(format!("{name}{enum_name}"), variant);
        }
        named.push((enum_name, schema));
    }
    named
}

fn pascal_case(name: &str) -> String {
    let words = name.split('_').filter_map(|word| word.split_at_checked(1));
    words.map(|(initial, rest)| initial.to_uppercase() + rest).collect()
}

fn operation(route: &Route, schemas: &mut Schemas) -> Value {
    let takes = |name| route.parameters().any(|(known, _)| known == name);
    let in_path = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let others = route
        .parameters()
        .map(|(name, required)| parameter(name, if is_header(name) { "header" } else { "query" }, required));
    let has_value = route.answers.iter().any(|shape| matches!(shape, Shape::Bytes | Shape::Number | Shape::Version));
    let headers =
        VALUE_HEADERS.iter().filter(|_| has_value).chain(SESSION_HEADERS.iter().filter(|_| takes("Duet-Session")));
    let problem = json!({ "$ref": "#/components/responses/Problem" });
    let mut operation = json!({
        "operationId": id(route),
        "summary": route.summary,
        "parameters": Vec::from_iter(in_path.map(|name| parameter(name, "path", true)).chain(others)),
        "responses": { "4XX": problem, "5XX": problem },
    });
    let description = match route.answers {
        [Shape::Json(_), Shape::Bytes] => Some(ABOUT_ELEMENTS),
        _ => route.status.canonical_reason(),
    };
    operation["responses"][route.status.as_str()] = json!({
        "description": description,
        "headers": Map::from_iter(headers.map(|(name, description)| (name.to_string(), header(description)))),
        "content": content(route.answers, schemas),
    });
    if takes("defer") {
        operation["responses"]["202"] = json!({
            "description": "The write is deferred. It has not run yet, and may be refused.",
            "content": content(&[json::<Deferred>()], schemas),
        });
    }
    if route.method == Method::GET && takes("If-None-Match") {
        operation["responses"]["304"] = json!({ "description": "The answer still has this ETag." });
    }
    if let Some(body) = route.body {
        operation["requestBody"] = request_body(body, schemas);
    }
    if !route.needs_user() {
        operation["security"] = json!([]);
    }
    operation
}

fn request_body(shape: Shape, schemas: &mut Schemas) -> Value {
    match shape {
        // Digits are also JSON, which every generator can send. A node ignores the Content-Type.
        Shape::Number => {
            json!({ "content": { "application/json": { "schema": { "type": "integer", "format": "int64" } } } })
        }
        Shape::Bytes => json!({ "description": ABOUT_VALUES, "content": content(&[shape], schemas) }),
        _ => json!({ "content": content(&[shape], schemas) }),
    }
}

/// Returns a name such as `get_keys_by_key`.
fn id(route: &Route) -> String {
    let path = route.path.replace("/ns/{namespace}/", "/").replacen("/v1", route.method.as_str(), 1);
    path.replace('{', "by_").replace('}', "").replace(['/', '.'], "_").to_lowercase()
}

fn parameter(name: &str, place: &str, required: bool) -> Option<Value> {
    let (_, form, description) = PARAMETERS.iter().find(|(known, ..)| *known == name)?;
    let schema = match form {
        Form::Any => json!({ "type": "string" }),
        Form::Flag => json!({ "type": "boolean" }),
        Form::Limit => json!({ "type": "integer", "minimum": 1, "maximum": limits::SCAN_ENTRIES }),
        Form::Pattern(pattern) => json!({ "type": "string", "pattern": pattern }),
    };
    Some(json!({ "name": name, "in": place, "required": required, "description": description, "schema": schema }))
}

fn header(description: &str) -> Value {
    json!({ "description": description, "schema": { "type": "string" } })
}

fn content(shapes: &[Shape], schemas: &mut Schemas) -> Map<String, Value> {
    let media = |shape: &Shape| {
        Some(match shape {
            Shape::Version => return None,
            Shape::Bytes => ("application/octet-stream", json!({ "type": "string", "format": "binary" })),
            Shape::Number => ("text/plain", json!({ "type": "string", "pattern": "^-?[0-9]+$" })),
            Shape::Events => ("text/event-stream", json!({ "type": "string" })),
            Shape::AnyJson => ("application/json", json!({ "type": "object" })),
            Shape::Json(reference) => ("application/json", reference(schemas)),
        })
    };
    shapes.iter().filter_map(media).map(|(kind, schema)| (kind.into(), json!({ "schema": schema }))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn each_parameter_is_described_and_each_name_has_one_meaning() {
        let mut schemas = Schemas::new();
        let mut known = BTreeMap::new();
        for route in ROUTES {
            assert!(
                !operation(route, &mut schemas)["parameters"].as_array().unwrap().contains(&Value::Null),
                "{}",
                id(route)
            );
        }
        for (name, schema) in with_named_variants(schemas) {
            assert!(*known.entry(name.clone()).or_insert(schema.clone()) == schema, "{name}");
        }
        assert_eq!(BTreeSet::from_iter(ROUTES.iter().map(id)).len(), ROUTES.len());
    }
}
