//! Deserializes API responses into this release's types, even if the node runs a different release.

use std::{cell::RefCell, collections::BTreeSet};

use postroad_api::{Failure, Output, Request, compat::tolerant, envelope::EXACT_SPEC};
use serde::de::DeserializeOwned;
use serde_json::Value;

thread_local! {
    /// Values in responses that this release does not recognize. The command's text output omits them.
    static UNKNOWN_VALUES: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

/// Deserializes a response, ignoring anything that a newer node added.
pub fn read<T: DeserializeOwned>(output: &Output) -> Result<T, Failure> {
    let (read, unknown) = tolerant::read(&output.data).map_err(|error| malformed(&error, &output.data))?;
    note(unknown.values);
    Ok(read)
}

/// Deserializes a response into the response type of the request's endpoint.
pub fn read_for<A: DeserializeOwned>(_: &Request<A>, output: &Output) -> Result<A, Failure> {
    read(output)
}

fn malformed(error: &serde_json::Error, response: &Value) -> Failure {
    Failure::failed("ANSWER_MALFORMED", format!("the node's response has an unknown format: {error}"))
        .hint("Use the same release of postroad as the node. To see the response in the error details, add --json")
        .details(serde_json::json!({ "answer": response }))
}

fn note(unknown_values: BTreeSet<String>) {
    UNKNOWN_VALUES.with_borrow_mut(|values| values.extend(unknown_values));
}

/// Returns a warning if [`read`] encountered unknown values since the last call.
pub fn unknown_values() -> Option<String> {
    let values = Vec::from_iter(UNKNOWN_VALUES.take()).join(", ");
    (!values.is_empty()).then(|| format!("the node is newer than this command, so the output omits: {values}"))
}

/// Deserializes a response for a read-modify-write of its `spec`. Fails if the spec has fields or values that this
/// release does not know, because writing it back would delete them.
pub fn read_to_change<T: DeserializeOwned, Spec: DeserializeOwned>(output: &Output) -> Result<T, Failure> {
    let unknown = tolerant::read::<Spec>(&output.data["spec"]).map_or_default(|(_, unknown)| unknown);
    let lost = unknown.fields.into_iter().chain(unknown.values).collect::<Vec<_>>().join(", ");
    if !lost.is_empty() {
        return Err(Failure::refused(
            "COMMAND_TOO_OLD",
            format!("the node is newer than this command, so these values would be lost: {lost}"),
        )
        .hint("Use the same release of postroad as the node"));
    }
    read(output)
}

/// Replaces the sanitized `spec` in a response with the spec exactly as stored. Its strings may not be safe to print.
#[doc(hidden)]
pub fn with_exact_spec(mut output: Output) -> Output {
    let bytes = serde_json::from_value::<Vec<u8>>(output.data[EXACT_SPEC].clone());
    if let Some(spec) = bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
        output.data["spec"] = spec;
    }
    output
}
