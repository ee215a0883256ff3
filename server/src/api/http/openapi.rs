//! Generates the OpenAPI document (version 3.1) of all routes.
//!
//! Its descriptions are the comments in the .proto files.

use gristmill_cluster::control::rights::{self, Needs};
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

use super::routes::{Answer, ROUTES, Route};
use super::{POOL, input, method};

/// The comment on the element at this path in a .proto file.
fn description(file: &FileDescriptorProto, path: &[i32]) -> String {
    let places = file.source_code_info.iter().flat_map(|info| &info.location);
    let comment = places.filter(|place| place.path == path).find_map(|place| place.leading_comments.as_deref());
    let lines: Vec<&str> = comment.unwrap_or_default().lines().map(str::trim).collect();
    lines.join(" ").trim().to_string()
}

/// The whole OpenAPI document.
pub(super) fn document() -> Value {
    let mut paths = Map::new();
    for route in ROUTES {
        let Some(call) = method(route) else { continue };
        let path_item = paths.entry(route.openapi_path()).or_insert_with(|| json!({}));
        let verb = route.verb().as_str().to_lowercase();
        path_item[verb] = operation(route, &call);
    }

    let mut schemas = Map::new();
    let messages = POOL.iter().flat_map(|pool| pool.all_messages());
    for message in messages.filter(|message| !message.is_map_entry()) {
        schemas.insert(without_package(message.full_name()), message_schema(&message));
    }

    for enumeration in POOL.iter().flat_map(|pool| pool.all_enums()) {
        schemas.insert(without_package(enumeration.full_name()), enum_schema(&enumeration));
    }

    let text = |description: &str| json!({"type": "string", "description": description});
    schemas.insert(
        "Error".into(),
        json!({"type": "object", "properties": {"error": {"type": "object", "properties": {
            "code": text("The gRPC status code, such as NotFound."),
            "reason": text("The reason, in a fixed word for programs."),
            "message": text("What failed and where, for people."),
            "next_step": text("What to do next. May be empty."),
        }}}}),
    );
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Gristmill", "version": "v1", "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
            "description": "The calls of gristmill.v1 as JSON over HTTP, for MapReduce jobs and the cluster that runs them. Any \
                            master answers. Fields have the names of the .proto files. Fields with the value zero may be left out.",
        },
        "paths": paths,
        "security": [{"bearer": []}],
        "components": {"schemas": schemas, "securitySchemes": {"bearer": {
            "type": "http", "scheme": "bearer",
            "description": "An access token from /v1/auth/login, or a token from /v1/tokens. A cluster that runs with \
                            --no-login needs none.",
        }}},
    })
}

/// Removes the package from a name: "gristmill.v1.JobError.Reason" becomes "JobError.Reason".
fn without_package(name: &str) -> String {
    name.trim_start_matches("gristmill.v1.").to_string()
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{}", without_package(name))})
}

fn operation(route: &Route, call: &MethodDescriptor) -> Value {
    let input = input(route, call);
    let in_path = |field: &FieldDescriptor| {
        let placeholder = format!("{{{}}}", field.name());
        route.openapi_path().contains(&placeholder)
    };
    let parameter = |field: FieldDescriptor| {
        let place = if in_path(&field) { "path" } else { "query" };
        json!({"name": field.name(), "in": place, "required": place == "path", "schema": field_schema(&field)})
    };

    let parameters: Vec<Value> =
        input.fields().filter(|field| !route.posts() || in_path(field)).map(parameter).collect();
    let content = match route.answer {
        Answer::Once | Answer::Upload => json!({"application/json": {"schema": reference(call.output().full_name())}}),
        Answer::Many => json!({
            "application/x-ndjson": {"schema": reference(call.output().full_name())},
            "text/event-stream": {"schema": reference(call.output().full_name())},
        }),
        Answer::Bytes => json!({"application/octet-stream": {}}),
    };

    let file = call.parent_file();
    let mut operation = json!({
        "operationId": call.full_name().trim_start_matches("gristmill.v1."),
        "tags": [call.parent_service().name()],
        "description": description(file.file_descriptor_proto(), call.path()),
        "parameters": parameters,
        "responses": {
            "200": {"description": "The answer.", "content": content},
            "default": {"description": "The error.", "content": {"application/json": {"schema": reference("Error")}}},
        },
    });

    let needs = rights::needs(&format!("gristmill.v1.{}", route.call));
    if matches!(needs, Some(Needs::Nothing)) {
        operation["security"] = json!([]);
    }
    if route.answer == Answer::Upload {
        operation["requestBody"] = json!({"content": {"application/octet-stream": {}}});
    }
    if route.posts() {
        operation["requestBody"] = json!({"content": {"application/json": {"schema": reference(input.full_name())}}});
    }
    operation
}

fn message_schema(message: &MessageDescriptor) -> Value {
    let fields: Map<String, Value> =
        message.fields().map(|field| (field.name().to_string(), field_schema(&field))).collect();
    let description = description(message.parent_file_descriptor_proto(), message.path());
    json!({"type": "object", "description": description, "properties": fields})
}

fn enum_schema(enumeration: &EnumDescriptor) -> Value {
    let file = enumeration.parent_file_descriptor_proto();
    let mut values = Vec::new();
    let mut descriptions = vec![description(file, enumeration.path())];
    for value in enumeration.values() {
        let name = value.name().to_string();
        let description = description(file, value.path());
        if !description.is_empty() {
            descriptions.push(format!("{name}: {description}"));
        }
        values.push(name);
    }

    let description = descriptions.join(" ");
    json!({"type": "string", "enum": values, "description": description.trim()})
}

fn field_schema(field: &FieldDescriptor) -> Value {
    let mut schema = if field.is_map() {
        let value = match field.kind() {
            Kind::Message(entry) => kind_schema(&entry.map_entry_value_field().kind()),
            other => kind_schema(&other),
        };
        json!({"type": "object", "additionalProperties": value})
    } else if field.is_list() {
        json!({"type": "array", "items": kind_schema(&field.kind())})
    } else {
        kind_schema(&field.kind())
    };

    let file = field.parent_message().parent_file_descriptor_proto().clone();
    schema["description"] = description(&file, field.path()).into();
    schema
}

fn kind_schema(kind: &Kind) -> Value {
    match kind {
        Kind::Double => json!({"type": "number", "format": "double"}),
        Kind::Float => json!({"type": "number", "format": "float"}),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({"type": "integer", "format": "int32"}),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({"type": "integer", "format": "int64"}),
        Kind::Uint32 | Kind::Fixed32 => json!({"type": "integer", "format": "int64", "minimum": 0}),
        Kind::Uint64 | Kind::Fixed64 => json!({"type": "integer", "format": "int64", "minimum": 0}),
        Kind::Bool => json!({"type": "boolean"}),
        Kind::String => json!({"type": "string"}),
        Kind::Bytes => json!({"type": "string", "contentEncoding": "base64"}),
        Kind::Message(message) => reference(message.full_name()),
        Kind::Enum(enumeration) => reference(enumeration.full_name()),
    }
}
