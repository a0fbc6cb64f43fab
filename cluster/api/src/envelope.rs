//! Extracts the data or the error from a response body.

use std::borrow::Cow;

use postroad_cluster::{
    printable::{plain_line, printable},
    refusal::Kind,
};
use serde_json::Value;

use crate::{Failure, Output};

/// The maximum response size. It is more than enough to list every link of a cluster of maximum size.
pub const BYTES_MAX: usize = 32 << 20;

/// The field that holds the raw JSON bytes of a response's `spec` if the `spec` is not printable. A variable may span
/// several lines, and code that sends a specification back or writes it to a file needs it unchanged.
#[doc(hidden)]
pub const EXACT_SPEC: &str = "spec_bytes";

/// Extracts the data or the error from a response.
///
/// # Errors
/// Returns the error that the response contains, or fails if the response is malformed.
pub fn parse(status: u16, body: &[u8]) -> Result<Output, Failure> {
    let malformed = || Failure::failed("ANSWER_MALFORMED", "the response is not from a postroad node");
    let mut envelope: Value = serde_json::from_slice(body).map_err(|_| malformed())?;
    let specs: Vec<Option<Value>> = items(&mut envelope).iter().map(|item| item.get("spec").cloned()).collect();
    make_printable(&mut envelope);
    for (item, spec) in items(&mut envelope).iter_mut().zip(specs) {
        if let Some(spec) = spec.filter(|spec| *spec != item["spec"]) {
            item[EXACT_SPEC] = spec.to_string().into_bytes().into();
        }
    }
    let text = |value: &Value| value.as_str().map(str::to_owned);
    if let Some(error) = envelope.get_mut("error").map(Value::take) {
        let code = text(&error["code"]).ok_or_else(malformed)?;
        let message = text(&error["message"]).ok_or_else(malformed)?;
        return Err(Failure {
            code: code.into(),
            message,
            hint: text(&error["hint"]),
            details: error["details"].clone(),
            kind: kind_of(status),
        });
    }
    let warnings = envelope["warnings"].as_array().into_iter().flatten().filter_map(text).collect();
    let trace = envelope["trace"].as_str().and_then(|trace| trace.parse().ok());
    let data = envelope.get_mut("data").map(Value::take).ok_or_else(malformed)?;
    Ok(Output { data, warnings, trace, ..Output::default() })
}

/// Returns the items of a list response. For any other response, returns its data as the only item.
fn items(envelope: &mut Value) -> &mut [Value] {
    match envelope.get_mut("data") {
        Some(Value::Array(list)) => list.as_mut_slice(),
        Some(data) => std::slice::from_mut(data),
        None => &mut [],
    }
}

/// Reduces every string to a single line of plain text. Responses can contain text from any node in the cluster. Once
/// such text is part of a command's output, its line breaks and colours are indistinguishable from the command's own.
fn make_printable(value: &mut Value) {
    match value {
        Value::String(text) => {
            if let Cow::Owned(clean) = plain_line(text) {
                *text = clean;
            }
        }
        Value::Array(items) => {
            for item in items {
                make_printable(item);
            }
        }
        Value::Object(fields) => {
            // Keys must be sanitized too, because they include the names of nodes and links.
            if fields.keys().any(|key| matches!(printable(key), Cow::Owned(_))) {
                let all = std::mem::take(fields).into_iter();
                *fields = all.map(|(key, value)| (printable(&key).into_owned(), value)).collect();
            }
            for field in fields.values_mut() {
                make_printable(field);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

const fn kind_of(status: u16) -> Kind {
    match status {
        400 | 405 | 413 => Kind::Usage,
        404 => Kind::NotFound,
        409 => Kind::Refused,
        503 => Kind::Unreachable,
        504 => Kind::TimedOut,
        _ => Kind::Failed,
    }
}
