//! Renders an actor's state as lines of text, with a diff against the state before the last turn.

use postroad_core::collect::StableSort;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum number of lines per state. `--json` has the full state.
const LINES_MAX: usize = 400;

/// Unchanged subtrees with more values than this are collapsed.
const UNFOLDED_MAX: usize = 12;

/// Unchanged subtrees are collapsed from this depth on.
const DEPTH_MAX: usize = 5;

/// The maximum length of one value, in characters.
const VALUE_CHARS_MAX: usize = 160;

/// How a line changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// It is unchanged.
    #[default]
    Same,
    /// It is new.
    Added,
    Removed,
    /// Its value has changed.
    Changed,
}

/// One line of a state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    pub depth: usize,
    /// The field name or list index.
    pub key: String,
    /// The value, or the number of children of a collapsed subtree.
    pub value: String,
    /// The previous value, if it changed.
    pub before: Option<String>,
    pub change: Change,
}

/// A state as lines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lines {
    pub lines: Vec<Line>,
    /// The number of omitted lines.
    pub left_out: usize,
    /// The number of changed lines.
    pub changed: usize,
}

/// Renders `after` as lines, diffed against `before` if that is given.
pub fn lines(before: Option<&Value>, after: &Value) -> Lines {
    let mut builder = LineBuilder { made: Lines::default() };
    match before {
        Some(before) => builder.compare("", Some(before), Some(after), 0),
        None => builder.compare("", Some(after), Some(after), 0),
    }
    builder.made
}

struct LineBuilder {
    made: Lines,
}

/// The number of values in a JSON tree.
fn size(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.iter().map(size).sum::<usize>() + 1,
        Value::Object(fields) => fields.values().map(size).sum::<usize>() + 1,
        _ => 1,
    }
}

/// Formats a value, truncating it if it is long.
pub fn short(value: &Value) -> String {
    let text = match value {
        Value::Null => "–".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() => "none".to_owned(),
        Value::Object(fields) if fields.is_empty() => "none".to_owned(),
        _ => value.to_string(),
    };
    if text.chars().count() <= VALUE_CHARS_MAX {
        return text;
    }
    text.chars().take(VALUE_CHARS_MAX).chain(['…']).collect()
}

fn is_leaf(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty() || (items.len() <= 8 && items.iter().all(Value::is_number)),
        Value::Object(fields) => fields.is_empty(),
        _ => true,
    }
}

impl LineBuilder {
    fn push(&mut self, line: Line) {
        self.made.changed += usize::from(line.change != Change::Same);
        if self.made.lines.len() < LINES_MAX {
            self.made.lines.push(line);
        } else {
            self.made.left_out += 1;
        }
    }

    fn compare(&mut self, key: &str, before: Option<&Value>, after: Option<&Value>, depth: usize) {
        let change = match (before, after) {
            (Some(before), Some(after)) if before == after => Change::Same,
            (Some(_), Some(_)) => Change::Changed,
            (None, _) => Change::Added,
            (_, None) => Change::Removed,
        };
        let Some(shown) = after.or(before) else { return };
        let both = before.zip(after);
        let line =
            |value: String, before: Option<String>, change| Line { depth, key: key.to_owned(), value, before, change };
        // Recurse into containers of the same type. If the type changed, show both values.
        let inside = both
            .is_none_or(|(before, after)| !is_leaf(before) && !is_leaf(after) && before.is_array() == after.is_array());
        if is_leaf(shown) || !inside {
            let was = both.filter(|_| change == Change::Changed).map(|(before, _)| short(before));
            return self.push(line(short(shown), was, change));
        }
        if change == Change::Same && depth > 0 && (size(shown) > UNFOLDED_MAX || depth >= DEPTH_MAX) {
            return self.push(line(folded(shown), None, change));
        }
        if depth > 0 || !key.is_empty() {
            // Changes to children are marked on the children.
            let own = if both.is_some() { Change::Same } else { change };
            self.push(line(String::new(), None, own));
        }
        let depth = if depth > 0 || !key.is_empty() { depth + 1 } else { depth };
        for (key, before, after) in parts(before, after) {
            self.compare(&key, before, after, depth.max(1));
        }
    }
}

/// The placeholder for a collapsed subtree.
fn folded(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[ {} ]", items.len()),
        Value::Object(fields) => format!("{{ {} }}", fields.len()),
        _ => short(value),
    }
}

type Member<'a> = (String, Option<&'a Value>, Option<&'a Value>);

/// Pairs up the children of two values.
fn parts<'a>(before: Option<&'a Value>, after: Option<&'a Value>) -> Vec<Member<'a>> {
    if let Some(Value::Array(_)) = after.or(before) {
        let items = |value: Option<&'a Value>| value.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let before = items(before);
        let after = items(after);
        let count = before.len().max(after.len());
        return (0..count).map(|at| (at.to_string(), before.get(at), after.get(at))).collect();
    }
    let fields = |value: Option<&'a Value>| value.and_then(Value::as_object);
    let before = fields(before);
    let after = fields(after);
    let mut keys: Vec<&String> = after.into_iter().chain(before).flat_map(|fields| fields.keys()).collect();
    keys.stable_sort_by(|one, other| natural(one).cmp(&natural(other)));
    keys.dedup();
    let get =
        |fields: Option<&'a serde_json::Map<String, Value>>, key: &String| fields.and_then(|fields| fields.get(key));
    keys.into_iter().map(|key| (key.clone(), get(before, key), get(after, key))).collect()
}

/// A sort key that orders numbers numerically, and before text.
fn natural(key: &str) -> (u64, &str) {
    (key.parse().unwrap_or(u64::MAX), key)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn text(lines: &Lines) -> Vec<String> {
        let mark = |line: &Line| match line.change {
            Change::Same => ' ',
            Change::Added => '+',
            Change::Removed => '-',
            Change::Changed => '~',
        };
        let before = |line: &Line| line.before.as_ref().map_or_default(|before| format!(" was {before}"));
        let shown = lines
            .lines
            .iter()
            .map(|line| format!("{}{} {}={}{}", mark(line), line.depth, line.key, line.value, before(line)));
        shown.collect()
    }

    #[test]
    fn changes_are_marked_in_their_line() {
        let before = json!({ "phase": "Idle", "peers": { "2": { "up": true }, "10": { "up": true } }, "list": [1, 2] });
        let after =
            json!({ "phase": { "Up": { "since": 7 } }, "peers": { "2": { "up": false }, "3": null }, "list": [1, 2] });
        let lines = lines(Some(&before), &after);
        assert_eq!(
            text(&lines),
            [
                " 1 list=[1,2]",
                " 1 peers=",
                " 2 2=",
                "~3 up=false was true",
                "+2 3=–",
                "-2 10=",
                "-3 up=true",
                "~1 phase={\"Up\":{\"since\":7}} was Idle",
            ]
        );
        assert_eq!(lines.changed, 5);
    }

    #[test]
    fn collapses_unchanged_parts_and_truncates_long_states() {
        let many: serde_json::Map<String, Value> = (0..5_000).map(|at| (at.to_string(), json!(at))).collect();
        let same = json!({ "many": many, "few": [] });
        assert_eq!(text(&lines(None, &same)), [" 1 few=none", " 1 many={ 5000 }"]);
        let lines = lines(Some(&json!({ "many": {}, "few": [] })), &same);
        assert_eq!((lines.lines.len(), lines.changed), (2, 1));
        let grown = json!({ "many": (0..5_000).map(|at| json!({ "at": at })).collect::<Vec<_>>() });
        let lines = super::lines(Some(&json!({ "many": [{ "at": 0 }] })), &grown);
        assert_eq!(lines.lines.len(), LINES_MAX);
        assert!(lines.left_out > 9_000);
    }
}
