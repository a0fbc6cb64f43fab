//! The `manage_docker_availability` tool: container operations with typed parameters, named as in AV-26.

use postroad_client::options::{
    Parameter,
    ParameterKind::{self, Boolean, List, Number, Text},
    workload::TABLE,
};
use postroad_cluster::id::Name;
use postroad_host::output::errors::Failure;
use rmcp::model::{Tool, ToolAnnotations, object};
use serde_json::{Value, json};

pub(super) const NAME: &str = "manage_docker_availability";

/// The default failback delay in priority mode (AV-22).
const FAILBACK_SECONDS: u32 = 300;

/// Maps each operation to a subcommand. `enable` maps to `add` instead if the call specifies what to run.
const OPERATIONS: [(&str, &str); 10] = [
    ("check", "check"),
    ("enable", "adopt"),
    ("update", "set"),
    ("show", "show"),
    ("start", "start"),
    ("stop", "stop"),
    ("restart", "restart"),
    ("retry", "retry"),
    ("rollback", "rollback"),
    ("disable", "disable"),
];

const SWITCH: ParameterKind = Boolean("false", "true");

/// The parameters that are not in the workload option table, as `(name, type, flag, description)`.
const VERB_PARAMETERS: [(&str, ParameterKind, &str, &str); 6] = [
    (
        "confirm",
        Text,
        "yes",
        "The workload's name again, as confirmation for disable, and for enable without image or \
                              compose",
    ),
    ("container", Text, "container", "The running container to check or adopt, if its name differs"),
    ("project", Text, "project", "The running Compose project to check or adopt, if its name differs"),
    ("priorityMode", SWITCH, "failback", "Whether to fail back to an earlier node in nodePriority"),
    ("survivor", Text, "on", "For disable: the node that keeps the workload"),
    ("detach", SWITCH, "detach", "Whether to return immediately instead of waiting for the rollout"),
];

/// Iterates over all parameters with their flags.
fn parameters() -> impl Iterator<Item = (Parameter, &'static str)> {
    let verb_parameters =
        VERB_PARAMETERS.map(|(name, kind, flag, description)| (Parameter { name, kind, description }, flag));
    TABLE.iter().filter_map(|field| Some((field.parameter?, field.flag))).chain(verb_parameters)
}

fn schema(kind: ParameterKind) -> Value {
    match kind {
        Text => json!({ "type": "string" }),
        Number => json!({ "type": "integer", "minimum": 0 }),
        Boolean(..) => json!({ "type": "boolean" }),
        List => json!({ "type": "array", "items": { "type": "string" } }),
    }
}

/// Converts an argument to flag values. Returns `None` if it has the wrong type.
fn values(kind: ParameterKind, argument: &Value) -> Option<Vec<String>> {
    match kind {
        Text => Some(vec![argument.as_str()?.to_owned()]),
        Number => Some(vec![argument.as_u64()?.to_string()]),
        Boolean(no, yes) => Some(vec![if argument.as_bool()? { yes } else { no }.to_owned()]),
        List => argument.as_array()?.iter().map(|item| item.as_str().map(str::to_owned)).collect(),
    }
}

pub(super) fn tool() -> Tool {
    let mut properties = json!({
        "operation": { "type": "string", "enum": OPERATIONS.map(|(operation, _)| operation) },
        "workload": { "type": "string", "description": "The workload's name" },
    });
    for (Parameter { name, kind, description }, _) in parameters() {
        properties[name] = schema(kind);
        properties[name]["description"] = json!(description);
    }
    let required = ["operation", "workload"];
    let schema =
        json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false });
    let about = "Keep a Docker container or Compose project available on several nodes. check lists the obstacles. \
                 enable adopts the running container or project with the workload's name without a restart, or starts \
                 image or compose. update changes the given fields. disable turns off failover and gives back an \
                 adopted original.";
    Tool::new(NAME, about, object(schema)).with_annotations(ToolAnnotations::new().read_only(false).destructive(true))
}

/// Converts a call to CLI arguments. The CLI parser rejects fields that the operation does not accept.
pub(super) fn words(arguments: &Value) -> Result<Vec<String>, Failure> {
    let wrong = |what: String| Failure::usage(what).hint("See the tool's input schema");
    let has = |name: &str| !arguments[name].is_null();
    let name: Name = arguments["workload"]
        .as_str()
        .unwrap_or_default()
        .parse()
        .map_err(|error| wrong(format!("invalid workload name: {error}")))?;
    let verb = match OPERATIONS.iter().find(|(operation, _)| arguments["operation"] == *operation) {
        Some((_, "adopt")) if has("image") || has("compose") => "add",
        Some((_, verb)) => verb,
        None => return Err(wrong("operation is missing or unknown".to_owned())),
    };
    let mut words = vec![verb.to_owned(), name.to_string()];
    // `any` clears the list, so that `nodePriority` defines the complete order.
    if matches!(verb, "add" | "adopt") || has("nodePriority") {
        words.push("--on=any".to_owned());
    }
    let given = arguments.as_object().into_iter().flatten();
    for (key, argument) in
        given.filter(|(key, value)| !value.is_null() && !matches!(key.as_str(), "operation" | "workload"))
    {
        let (parameter, flag) = parameters()
            .find(|(parameter, _)| parameter.name == key)
            .ok_or_else(|| wrong(format!("unknown argument {key:?}")))?;
        for value in values(parameter.kind, argument).ok_or_else(|| wrong(format!("{key} has the wrong type")))? {
            words.push(match (key.as_str(), value.as_str()) {
                ("confirm", _) if value != name.as_str() => return Err(wrong(format!("confirm must be {name}"))),
                ("confirm", _) if !matches!(verb, "adopt" | "disable") => continue,
                ("priorityMode", "true") if has("failbackDelaySeconds") => continue,
                ("priorityMode", "true") => format!("--{flag}={FAILBACK_SECONDS}"),
                ("priorityMode", _) if has("failbackDelaySeconds") => {
                    return Err(wrong("failbackDelaySeconds requires priorityMode".to_owned()));
                }
                ("priorityMode", _) => format!("--{flag}="),
                ("detach", "false") => continue,
                ("confirm" | "detach", _) => format!("--{flag}"),
                _ => format!("--{flag}={value}"),
            });
        }
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::{super::parser, *};

    fn line(operation: &str, mut arguments: Value) -> Result<String, String> {
        arguments["operation"] = json!(operation);
        arguments["workload"] = json!("shop");
        let mut words = words(&arguments).map_err(|failure| failure.message)?;
        parser().try_get_matches_from(&words).map_err(|error| error.to_string())?;
        words[2..].sort_by_key(|word| word.split('=').next().map(str::to_owned));
        Ok(words.join(" "))
    }

    // AV-38 is covered by two tests: the fields and operations (here); the protocol.
    #[test]
    fn av38_every_field_and_operation_maps_to_a_command() {
        let policy = json!({
            "nodePriority": ["b", "a"], "priorityMode": true, "failbackDelaySeconds": 60, "replacementGraceSeconds": 20,
            "maxUnavailable": 2, "maxSurge": 3, "drainSeconds": 9, "availableMode": true, "detach": false,
        });
        let expected = "set shop --drain=9 --failback=60 --max-unavailable=2 --mode=available --on=any --on=b --on=a \
                        --replace-after=20 --surge=3";
        for (operation, arguments, expected) in [
            ("update", policy, expected),
            ("update", json!({ "priorityMode": true, "port": null }), "set shop --failback=300"),
            ("update", json!({ "priorityMode": false }), "set shop --failback="),
            ("enable", json!({ "confirm": "shop", "project": "a" }), "adopt shop --on=any --project=a --yes"),
            ("enable", json!({ "confirm": "shop", "image": "a:1" }), "add shop --image=a:1 --on=any"),
            ("disable", json!({ "survivor": "--yes" }), "disable shop --on=--yes"),
        ] {
            assert_eq!(line(operation, arguments).as_deref(), Ok(expected));
        }
        for (operation, _) in OPERATIONS {
            assert!(line(operation, json!({})).is_ok(), "{operation}");
        }
        for (operation, arguments, expected) in [
            ("remove", json!({}), "unknown"),
            ("disable", json!({ "confirm": "yes" }), "confirm must be shop"),
            ("update", json!({ "maxSurge": "3" }), "wrong type"),
            ("update", json!({ "surge": 3 }), "unknown argument"),
            ("stop", json!({ "maxSurge": 3 }), "unexpected argument"),
        ] {
            assert!(line(operation, arguments).is_err_and(|error| error.contains(expected)), "{expected}");
        }
    }
}
