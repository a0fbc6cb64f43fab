//! Constructs the errors for failed deliveries and for invalid `[alert]` keys.

use std::fmt;

use postroad_cluster::{
    alert::{
        limits::ERROR_CHARACTERS_MAX,
        message::{DeliveryError, Integration},
    },
    printable::cleaned,
};
use postroad_host::output::errors::Failure;

/// Returns a temporary delivery error. The reason is sanitized for display, because it may quote the receiver.
pub(super) fn failed(reason: impl AsRef<str>) -> DeliveryError {
    DeliveryError::temporary(cleaned(reason.as_ref(), ERROR_CHARACTERS_MAX))
}

/// Returns the error for an invalid `[alert]` key. `reason` must not quote the value, which can contain a password.
pub(super) fn invalid(key: &str, reason: impl fmt::Display) -> Failure {
    Failure::refused("ALERT_INVALID", format!("alert.{key} cannot be used: {reason}"))
        .hint("See an example of every key: postroad config example")
}

/// Returns the error for an unconfigured integration. Callers only use the integrations that the sender lists.
pub(super) fn not_configured(integration: Integration) -> DeliveryError {
    failed(format!("{integration} is not configured"))
}
