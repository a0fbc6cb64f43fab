//! Validates and compares restic snapshot ids.

/// Whether `text` is a valid restic snapshot id. restic could interpret other text as a command-line option.
#[must_use]
pub fn is_snapshot_id(text: &str) -> bool {
    (8..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether two ids refer to the same snapshot. Old versions of restic print only the first eight digits.
#[must_use]
pub fn is_same_snapshot(one: &str, other: &str) -> bool {
    is_snapshot_id(one) && is_snapshot_id(other) && (one.starts_with(other) || other.starts_with(one))
}
