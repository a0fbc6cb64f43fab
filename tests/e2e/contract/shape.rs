//! Converts a JSON value or a metrics page to contract lines.

use postroad_test_support::tour::script;
use serde_json::{Value, json};

use super::lines::{ANY, Lines};

/// Traverses the parts of a JSON value that the contract covers.
pub(super) struct Shapes {
    /// Suffixes of the names whose values are not covered by the contract.
    opaque: Vec<String>,
}

impl Shapes {
    pub(super) fn new() -> Self {
        Self { opaque: script::lines_under("outside.txt", "opaque") }
    }

    /// Adds a line for `value` and for each field in it, as `SOURCE .problems[].code = string`.
    pub(super) fn add(&self, source: &str, value: &Value, lines: &mut Lines) {
        self.walk(&format!("{source} "), value, lines);
    }

    fn walk(&self, path: &str, value: &Value, lines: &mut Lines) {
        let is_opaque = self.opaque.iter().any(|end| path.ends_with(end));
        let kind = match value {
            _ if is_opaque => ANY,
            Value::Null => ANY,
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(items) => {
                for item in items {
                    self.walk(&format!("{path}[]"), item, lines);
                }
                "array"
            }
            Value::Object(fields) => {
                for (key, field) in fields {
                    self.walk(&format!("{path}.{}", if is_field(key) { key } else { "*" }), field, lines);
                }
                "object"
            }
        };
        lines.add(if path.ends_with(' ') { format!("{path}.") } else { path.to_owned() }, kind);
    }
}

/// Returns whether a key is a field name. Map keys are numbers, codes or names, and in these tests all names end in
/// `-DIGIT`.
pub(super) fn is_field(key: &str) -> bool {
    let is_name = key.trim_end_matches(|ch: char| ch.is_ascii_digit()).ends_with('-');
    !is_name && key.contains(|ch: char| ch.is_ascii_lowercase()) && !key.starts_with(|ch: char| ch.is_ascii_digit())
}

/// Adds each metric family with its type and its labels.
pub(super) fn metrics(text: &str, lines: &mut Lines) {
    let mut family = "";
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            lines.add(name, kind);
            family = name;
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            for (label, _) in labels.split("\",").filter_map(|label| label.split_once("=\"")) {
                lines.add(format!("{family}{{{label}}}"), "label");
            }
        }
    }
}

#[test]
fn map_keys_are_not_fields_and_null_has_no_type() {
    let value = json!({ "a": [{ "p50": 1 }, { "p50": 0.5 }], "by": { "ams-1": null, "7": null, "NO_WAY": null }, "raw": { "x": 1 } });
    let mut lines = Lines::default();
    Shapes { opaque: vec![".raw".to_owned()] }.add("s", &value, &mut lines);
    metrics("# HELP m Has {braces}.\n# TYPE m histogram\nm_bucket{a=\"x,y\",le=\"1\"} 2\n", &mut lines);
    let expected = [
        ("m", "histogram"),
        ("m{a}", "label"),
        ("m{le}", "label"),
        ("s .", "object"),
        ("s .a", "array"),
        ("s .a[]", "object"),
        ("s .a[].p50", "integer"),
        ("s .a[].p50", "number"),
        ("s .by", "object"),
        ("s .by.*", ANY),
        ("s .raw", ANY),
    ];
    assert_eq!(lines.iter().collect::<Vec<_>>(), expected);
}
