//! Checks that `promtool` accepts the alert rules and the dashboard, and that they use only metrics and labels that
//! exist.

use std::{collections::BTreeSet, fs, process::Command};

use postroad_test_support::{advised, programs, source::in_word};
use serde_json::{Value, json};

use super::{
    errors::problem_codes,
    metrics::{Family, families},
    page::{read, root},
};
use crate::advice;

const RULES: &str = "docs/monitoring/alerts.yml";
const DASHBOARD: &str = "docs/monitoring/dashboard.json";

/// Labels that Prometheus adds to every series.
const TARGET_LABELS: [&str; 2] = ["job", "instance"];

/// Query keywords that are followed by a list of labels.
const GROUPINGS: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];

/// An expression, with the template that refers to the labels of its result: a rule's annotations or a panel's legend.
struct Query {
    expression: String,
    template: String,
}

fn rules() -> Vec<Query> {
    let query = |rule: &str| {
        let (_, rest) = rule.split_once("expr:").expect("a rule should have an expression");
        let (expression, rest) = rest.split_once(" for:").expect("a rule should have a duration");
        Query { expression: expression.to_owned(), template: rest.split_whitespace().collect::<Vec<_>>().join(" ") }
    };
    let text = read(RULES);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with('#')).collect();
    lines.join("\n").split("- alert:").skip(1).map(query).collect()
}

fn dashboard() -> Value {
    serde_json::from_str(&read(DASHBOARD)).unwrap()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The queries of the panels and variables, with Grafana's own variable filled in.
fn dashboard_queries() -> Vec<Query> {
    let dashboard = dashboard();
    let text = |value: &Value| value.as_str().unwrap_or_default().replace("$__rate_interval", "1m");
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let panel_queries =
        targets.map(|target| Query { expression: text(&target["expr"]), template: text(&target["legendFormat"]) });
    let variable_queries = items(&dashboard["templating"]["list"]).filter_map(|variable| {
        let call = variable["query"].as_str()?.strip_prefix("label_values(")?.strip_suffix(')')?;
        let (expression, label) = call.rsplit_once(", ")?;
        Some(Query { expression: expression.to_owned(), template: format!("{{{{{label}}}}}") })
    });
    panel_queries.chain(variable_queries).collect()
}

/// The labels of the series with this name, or `None` if Postroad has no such series.
fn labels_of<'a>(name: &str, families: &'a [Family]) -> Option<Vec<&'a str>> {
    let own = |family: &'a Family| {
        let is_histogram = family.kind == "histogram";
        let bound = match name.strip_prefix(&family.name)? {
            "" if !is_histogram => None,
            "_sum" | "_count" if is_histogram => None,
            "_bucket" if is_histogram => Some("le"),
            _ => return None,
        };
        Some(family.labels.iter().map(String::as_str).chain(bound).chain(TARGET_LABELS).collect())
    };
    if name == "up" { Some(TARGET_LABELS.to_vec()) } else { families.iter().find_map(own) }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|ch| !in_word(ch)).filter(|word| !word.is_empty())
}

/// The metrics, labels and problem codes in a query that Postroad does not have.
fn unknown_names(query: &Query, families: &[Family]) -> Vec<String> {
    let Query { expression, template } = query;
    let bare = expression.split('"').step_by(2).collect::<String>();
    let mut unknown = Vec::new();
    let mut available = BTreeSet::new();
    let mut used = Vec::new();
    for word in words(&bare) {
        let after = bare[word.as_ptr().addr() - bare.as_ptr().addr() + word.len()..].trim_start();
        let within = |open, close| {
            words(after.strip_prefix(open).and_then(|rest: &str| rest.split(close).next()).unwrap_or_default())
        };
        if GROUPINGS.contains(&word) {
            used.extend(within('(', ')'));
        } else if word.starts_with("postroad") || word == "up" || after.starts_with(['{', '[']) {
            let Some(labels) = labels_of(word, families) else {
                unknown.push(word.to_owned());
                continue;
            };
            unknown.extend(
                within('{', '}').filter(|label| !labels.contains(label)).map(|label| format!("{word}{{{label}}}")),
            );
            available.extend(labels);
        }
    }
    let fields = template.split("{{").skip(1).filter_map(|rest| rest.split("}}").next()).map(str::trim);
    used.extend(fields.filter(|field| !field.starts_with("$value")).map(|field| field.trim_start_matches("$labels.")));
    unknown.extend(used.into_iter().filter(|label| !available.contains(label)).map(|label| format!("{{{label}}}")));
    let values = expression.split('"').skip(1).step_by(2).flat_map(words);
    let codes = values.filter(|word| word.starts_with(char::is_uppercase));
    let known = problem_codes();
    unknown.extend(codes.filter(|code| !known.contains(*code)).map(str::to_owned));
    unknown
}

#[test]
fn rules_and_dashboard_use_only_exported_metrics() {
    let families = families();
    let rules = rules();
    let panels = dashboard_queries();
    assert!(rules.len() > 10 && panels.len() > 20, "only {} rules and {} panels were found", rules.len(), panels.len());
    for query in rules.iter().chain(&panels) {
        assert_eq!(unknown_names(query, &families), [""; 0], "in {}", query.expression);
    }
    let expression = r#"sum by (peer) (postroad_flow + postroad_problem{kind="x", code=~"LINK_DOWN|LINK_UP"})"#;
    let wrong = Query { expression: expression.to_owned(), template: "{{ $labels.link }} {{code}}".to_owned() };
    assert_eq!(
        unknown_names(&wrong, &families),
        ["postroad_flow", "postroad_problem{kind}", "{peer}", "{link}", "LINK_UP"]
    );
}

#[test]
fn every_rule_has_a_summary_and_a_next_step_that_works() {
    for Query { expression, template } in rules() {
        let parts = ["severity: ", "summary: ", "description: "];
        assert!(parts.iter().all(|part| template.contains(part)), "{expression} omits one of {parts:?}");
        for command in advised::commands(&template.replace("{{ ", "{").replace(" }}", "}")) {
            assert_eq!(advice::command_error(&command), None, "postroad {command}");
        }
    }
}

#[test]
fn promtool_accepts_the_rules_their_tests_and_the_dashboard() {
    let Some(programs) = programs::find(&["promtool"]) else { return };
    let directory = tempfile::tempdir().unwrap();
    let recorded = directory.path().join("dashboard.yml");
    let rule = |(index, query): (usize, Query)| json!({ "record": format!("panel:{index}"), "expr": query.expression });
    let rules: Vec<Value> = dashboard_queries().into_iter().enumerate().map(rule).collect();
    // JSON is valid YAML.
    fs::write(&recorded, json!({ "groups": [{ "name": "dashboard", "rules": rules }] }).to_string()).unwrap();
    for arguments in [
        ["check", "rules", RULES],
        ["test", "rules", "tests/cases/monitoring/alerts.yml"],
        ["check", "rules", recorded.to_str().unwrap()],
    ] {
        let output = Command::new(&programs[0]).args(arguments).current_dir(root()).output().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "promtool {arguments:?}:\n{}", String::from_utf8_lossy(&printed));
    }
}

#[test]
fn panels_use_dashboard_variables_and_do_not_overlap() {
    let dashboard = dashboard();
    let mut ids = BTreeSet::new();
    let mut cells = BTreeSet::new();
    for panel in items(&dashboard["panels"]) {
        let title = &panel["title"];
        assert!(ids.insert(panel["id"].as_u64().unwrap()), "{title} has the same id as another panel");
        let [left, top, width, height] = ["x", "y", "w", "h"].map(|key| panel["gridPos"][key].as_u64().unwrap());
        assert!(left + width <= 24, "{title} is outside Grafana's 24 columns");
        let mut own = (left..left + width).flat_map(|column| (top..top + height).map(move |row| (column, row)));
        assert!(own.all(|cell| cells.insert(cell)), "{title} overlaps another panel");
        for target in items(&panel["targets"]) {
            assert_eq!(panel["datasource"]["uid"], "${datasource}", "{title}");
            assert!(target["expr"].as_str().unwrap().contains(r#"instance=~"$instance""#), "{title}");
        }
    }
}
