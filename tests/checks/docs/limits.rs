//! Generates `docs/reference/limits.md` from the constants that `limits.txt` selects, with the values and reasons in
//! the source code.

use std::{collections::BTreeSet, time::Duration};

use postroad_test_support::source::{Source, in_word};

use super::page::{Page, grouped, prose, read, sentence, sources, without_requirements};

const LIST: &str = "tests/checks/docs/limits.txt";

/// The section of the list that is not shown.
const LEFT_OUT: &str = "Left out";

/// Each family of constants, with its name in the list and the path prefix of its files.
const FAMILIES: [(&str, &str); 12] = [
    ("cluster", "cluster/src/limits"),
    ("core", "cluster/core/src/limits"),
    ("copier", "cluster/copier/src/limits"),
    ("alert", "cluster/src/alert/limits"),
    ("balancer", "cluster/src/balancer/limits"),
    ("certificate", "cluster/src/certificate/limits"),
    ("health", "cluster/src/health/limits"),
    ("media", "cluster/src/media/limits"),
    ("update", "cluster/src/update/limits"),
    ("workload", "cluster/src/workload/limits"),
    ("secret", "cluster/src/workload/secret/limits"),
    ("sessions", "src/services/media/limits"),
];

struct Constant {
    family: &'static str,
    name: String,
    expression: String,
    comment: String,
}

impl Constant {
    fn id(&self) -> String {
        format!("{}::{}", self.family, self.name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Value {
    Number(u64),
    Time(Duration),
}

struct Constants(Vec<Constant>);

impl Constants {
    fn of(sources: &[Source]) -> Self {
        let mut found = Vec::new();
        for source in
            sources.iter().filter(|source| source.path.ends_with("/limits.rs") || source.path.contains("src/limits/"))
        {
            let family = FAMILIES.into_iter().find(|(_, start)| source.path.starts_with(start));
            let Some((family, _)) = family else {
                assert!(source.path.starts_with("tests/"), "add {} to FAMILIES", source.path);
                continue;
            };
            let lines: Vec<&str> = source.lines.iter().map(|line| line.raw.as_str()).collect();
            // Skip the indented constants of inner modules, which are the limits of earlier format levels.
            for (index, line) in lines.iter().enumerate().filter(|(_, line)| line.starts_with("pub")) {
                let Some((name, _)) = line.split_once(" const ").and_then(|(_, rest)| rest.split_once(':')) else {
                    continue;
                };
                let end = index
                    + lines[index..]
                        .iter()
                        .position(|line| line.ends_with(';'))
                        .expect("a constant should end with a semicolon");
                let item = lines[index..=end].join(" ");
                let expression =
                    item.split_once(" = ").expect("a constant should have a value").1.trim_end_matches(';').to_owned();
                let mut comment: Vec<&str> =
                    lines[..index].iter().rev().map_while(|line| line.strip_prefix("/// ")).collect();
                comment.reverse();
                found.push(Constant { family, name: name.to_owned(), expression, comment: comment.join(" ") });
            }
        }
        Self(found)
    }

    /// Resolves a constant's name as the files of a family would.
    fn named(&self, family: &str, name: &str) -> Option<&Constant> {
        [family, "cluster", "core"]
            .into_iter()
            .find_map(|prefix| self.0.iter().find(|own| own.family == prefix && own.name == name))
    }

    /// Evaluates an expression, or returns `None` if its form is not supported here.
    fn evaluate(&self, family: &str, expression: &str) -> Option<Value> {
        let expression = expression.trim();
        let number = |text: &str| match self.evaluate(family, text)? {
            Value::Number(number) => Some(number),
            Value::Time(_) => None,
        };
        if let Some(call) = expression.strip_prefix("Duration::from_") {
            let (unit, argument) = call.strip_suffix(')')?.split_once('(')?;
            let units = [("millis", 1), ("secs", 1_000), ("mins", 60_000), ("hours", 3_600_000)];
            let (_, milliseconds) = units.into_iter().find(|(name, _)| *name == unit)?;
            return Some(Value::Time(Duration::from_millis(number(argument)? * milliseconds)));
        }
        // Try the operators with the lowest precedence first. With parentheses, one side is invalid and evaluation
        // fails.
        for operators in [&[" << "][..], &[" + "], &[" * ", " / "]] {
            let Some((at, operator)) =
                operators.iter().filter_map(|operator| Some((expression.rfind(operator)?, *operator))).max()
            else {
                continue;
            };
            let left = number(&expression[..at])?;
            let right = number(&expression[at + operator.len()..])?;
            let result = match operator {
                " << " => left.checked_shl(right.try_into().ok()?),
                " + " => left.checked_add(right),
                " * " => left.checked_mul(right),
                _ => left.checked_div(right),
            };
            return result.map(Value::Number);
        }
        let atom = expression.strip_suffix(" as usize").unwrap_or(expression);
        match self.named(family, atom) {
            Some(constant) => self.evaluate(constant.family, &constant.expression),
            None => atom.replace('_', "").parse().ok().map(Value::Number),
        }
    }

    /// Formats the value of a constant for readers. The unit of a number is taken from the constant's name.
    fn shown(&self, constant: &Constant) -> String {
        let Constant { family, name, expression, .. } = constant;
        match self.evaluate(family, expression) {
            Some(Value::Time(time)) => duration(time),
            Some(Value::Number(number)) if name.contains("BYTES") => bytes(number),
            Some(Value::Number(number)) if name.contains("SECONDS") => duration(Duration::from_secs(number)),
            Some(Value::Number(number)) if name.contains("PAUSE_MS") => duration(Duration::from_millis(number)),
            Some(Value::Number(number)) if name.contains("PERCENT") => format!("{number} %"),
            Some(Value::Number(number)) => grouped(number),
            None => panic!("{}: teach `evaluate` to read {expression}", constant.id()),
        }
    }

    /// Extracts the reason from a doc comment, which first says what a constant is and then why. References to other
    /// constants are replaced by their labels or values.
    fn reason(&self, constant: &Constant, list: &[Section]) -> String {
        let comment = without_requirements(&constant.comment);
        let start = [": ", "; ", ". "].iter().filter_map(|mark| comment.find(mark)).min();
        let mut parts = comment[start.map_or(comment.len(), |at| at + 2)..].split("[`");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for (name, rest) in parts.filter_map(|part| part.split_once("`]")) {
            let other = self
                .named(constant.family, name)
                .unwrap_or_else(|| panic!("{}: unknown constant {name}", constant.id()));
            let label = list.iter().flat_map(|section| &section.rows).find(|(id, _)| *id == other.id());
            text.extend([label.map_or_else(|| self.shown(other), |(_, label)| format!("“{label}”")).as_str(), rest]);
        }
        sentence(&prose(&text))
    }
}

fn bytes(number: u64) -> String {
    let unit = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")]
        .into_iter()
        .find(|(size, _)| number.is_multiple_of(*size));
    let (size, name) = unit.unwrap_or((1, "bytes"));
    format!("{} {name}", grouped(number / size))
}

fn duration(time: Duration) -> String {
    const DAY: u64 = 86_400_000;
    let milliseconds = time.as_millis() as u64;
    // Each unit has the minimum count for which it is used.
    let units = [(365 * DAY, 2, "years"), (DAY, 2, "days"), (3_600_000, 1, "h"), (60_000, 1, "min")];
    match units.into_iter().find(|(size, least, _)| milliseconds.is_multiple_of(*size) && milliseconds / size >= *least)
    {
        Some((size, _, name)) => format!("{} {name}", milliseconds / size),
        None if milliseconds < 1_000 => format!("{milliseconds} ms"),
        None => format!("{} s", time.as_secs_f64()),
    }
}

struct Section {
    title: String,
    /// Each constant with its label for operators.
    rows: Vec<(String, String)>,
}

fn listed() -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    for line in read(LIST).lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(title) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            sections.push(Section { title: title.to_owned(), rows: Vec::new() });
        } else {
            let (id, label) =
                line.split_once(" | ").unwrap_or_else(|| panic!("{LIST}: write NAME | LABEL, not {line}"));
            sections
                .last_mut()
                .expect("the list should start with a section")
                .rows
                .push((id.to_owned(), label.to_owned()));
        }
    }
    sections
}

#[test]
fn limits_reference_is_up_to_date() {
    let constants = Constants::of(sources());
    let list = listed();
    let mut page = Page::new("Limits and timings", "the constants in the `limits` modules of the source code");
    page.paragraph(
        "These values are compiled into the binary. This page lists every limit that can cause the cluster to reject \
         a change, the capacity limits of a node, and the timings that explain the behavior you see. It omits \
         internal queues, buffers and retries. For the values that you can change, see the [configuration \
         reference](configuration.md).",
    );
    page.paragraph(
        "The limits are hard bounds, not tested sizes. Postroad is designed for clusters of 3 to 500 hosts, and the \
         [benchmarks](../benchmarks.md) show what has been measured. Some limits are lower until the cluster reaches \
         format level 2, as described in [old releases](old-releases.md).",
    );
    let shown = || list.iter().filter(|section| section.title != LEFT_OUT);
    page.contents(shown().map(|section| section.title.as_str()));
    for section in shown() {
        let row = |(id, label): &(String, String)| {
            let constant = constants
                .0
                .iter()
                .find(|constant| constant.id() == *id)
                .unwrap_or_else(|| panic!("{LIST}: {id} no longer exists"));
            [label.clone(), constants.shown(constant), constants.reason(constant, &list)]
        };
        page.heading(2, &section.title);
        page.table(["Limit or timing", "Value", "Notes"], section.rows.iter().map(row));
    }
    page.hold("limits.md");
}

/// Operators run into the limits for which the cluster rejects a change, so all of those must be listed.
#[test]
fn every_limit_enforced_by_the_cluster_is_documented() {
    let sources = sources();
    let list = listed();
    let constants = Constants::of(sources);
    let mut missing = BTreeSet::new();
    for source in sources {
        let Some(path) = source.path.strip_prefix("cluster/src/") else { continue };
        if !(path.starts_with("state") || path.contains("/rules") || path == "media/table.rs") {
            continue;
        }
        let family = path.split('/').next().unwrap_or_default();
        let words = source.lines.iter().filter(|line| !line.test).flat_map(|line| line.code.split(|ch| !in_word(ch)));
        let used = words.filter_map(|word| constants.named(family, word)).map(Constant::id);
        missing
            .extend(used.filter(|id| !list.iter().flat_map(|section| &section.rows).any(|(listed, _)| listed == id)));
    }
    assert!(missing.is_empty(), "add these to {LIST}, or to its [{LEFT_OUT}] with a reason: {missing:?}");
}

#[test]
fn evaluated_constants_match_compiled_values() {
    use postroad_cluster::{limits, workload};

    let constants = Constants::of(sources());
    for (family, expression, value) in [
        ("cluster", "LINKS_MAX / 0", None),
        ("cluster", "2 * (3 + 4)", None),
        ("cluster", "LANES_PER_NODE_MAX", Some(Value::Number(limits::LANES_PER_NODE_MAX as u64))),
        ("cluster", "RAFT_SNAPSHOT_BYTES_MAX", Some(Value::Number(limits::RAFT_SNAPSHOT_BYTES_MAX as u64))),
        ("cluster", "REVOCATION_RETENTION", Some(Value::Time(limits::REVOCATION_RETENTION))),
        ("workload", "NODES_MAX", Some(Value::Number(workload::limits::NODES_MAX as u64))),
    ] {
        assert_eq!(constants.evaluate(family, expression), value, "{expression}");
    }
    let times = [50, 3_500, 90_000, 86_400_000, 691_200_000].map(Duration::from_millis).map(duration);
    assert_eq!(times, ["50 ms", "3.5 s", "90 s", "24 h", "8 days"]);
    assert_eq!([1_436, 32 << 10, 8 << 20].map(bytes), ["1,436 bytes", "32 KiB", "8 MiB"]);
}
