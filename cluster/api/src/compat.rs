//! API compatibility with scripts and commands from earlier releases, and with nodes that run other releases.
//!
//! - `names`: the table of old names
//! - [`tolerant`]: deserializes responses that contain fields or values unknown to this release

mod names;
pub mod tolerant;

use postroad_cluster::refusal::Kind;
use serde_json::{Map, Value};

use self::names::{ANSWERS, COMMANDS, OLD_METRICS, OLD_PAGES, OLD_PATHS, OLD_REQUEST_VALUES, Rule};
use crate::Failure;

/// The prefixes of the error messages for an unknown route, page or request body. The first releases have no dedicated
/// error code for these cases, so only the text distinguishes them from other usage errors. It must not change.
#[doc(hidden)]
pub const NO_ROUTE: &str = "the API has no";
#[doc(hidden)]
pub const NO_PAGE: &str = "the console has no page";
#[doc(hidden)]
pub const BAD_BODY: &str = "the body of";

/// The error of release 0.4.0 for a dry run with a Compose file. It knows the field, but not on that route.
const NO_DEFINITION_IN_DRY_RUN: &str = "a new definition cannot be rehearsed";

const PACKET_TEXT: &str = "fabric.packet_bytes_max of the two nodes bounds the size of packets";

/// Matches `path` against a route pattern and returns the path parameter.
#[doc(hidden)]
pub fn parameter<'a>(pattern: &str, path: &'a str) -> Option<&'a str> {
    let Some((before, braces)) = pattern.split_once('{') else { return (pattern == path).then_some("") };
    if braces.starts_with('*') {
        let rest = path.strip_prefix(before.trim_end_matches('/'))?;
        return if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') };
    }
    let (_, after) = braces.split_once('}')?;
    path.strip_prefix(before)?.strip_suffix(after).filter(|part| !part.contains('/'))
}

/// Splits a URL into its path, in the form that route patterns use, and its query.
pub(crate) fn split(address: &str) -> (&str, &str) {
    let (path, query) = address.split_at(address.find('?').unwrap_or(address.len()));
    (path.trim_matches('/').strip_prefix("api/").unwrap_or_default(), query)
}

fn rewritten(address: &str, from: &str, to: &str) -> Option<String> {
    let (path, query) = split(address);
    Some(format!("/api/{}{query}", to.replace("{name}", parameter(from, path)?)))
}

/// Returns the current URL for a request that uses an old URL.
#[doc(hidden)]
pub fn new_address(method: &str, address: &str) -> Option<String> {
    OLD_PATHS
        .iter()
        .filter(|(old_method, ..)| *old_method == method)
        .find_map(|(_, old, new)| rewritten(address, old, new))
}

/// Returns the old URL to retry with after an older node has rejected a request as unknown.
#[doc(hidden)]
pub fn old_address(method: &str, address: &str, refused: &Failure) -> Option<String> {
    let mut paths = OLD_PATHS.iter().filter(|(old_method, ..)| *old_method == method && is_unknown_request(refused));
    paths.find_map(|(_, old, new)| rewritten(address, new, old))
}

/// Converts the body of a request for an old URL to the current values.
#[doc(hidden)]
pub fn new_body(body: Vec<u8>) -> Vec<u8> {
    // Invalid JSON is left for the handler to reject.
    let Ok(old) = serde_json::from_slice::<Value>(&body) else { return body };
    with_values(old, OLD_REQUEST_VALUES.iter().copied()).to_string().into_bytes()
}

/// Converts a request body to the values that the old URL expects.
#[doc(hidden)]
pub fn old_body(body: &Value) -> Value {
    with_values(body.clone(), OLD_REQUEST_VALUES.iter().map(|&(field, old, new)| (field, new, old)))
}

fn with_values<'a>(mut body: Value, changes: impl Iterator<Item = (&'a str, &'a str, &'a str)>) -> Value {
    for (field, from, to) in changes {
        if let Some(value) = body.get_mut(field).filter(|value| *value == from) {
            *value = to.into();
        }
    }
    body
}

/// Returns the method and path of every old route.
#[doc(hidden)]
pub fn old_routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    OLD_PATHS.iter().map(|(method, old, _)| (*method, *old))
}

/// Returns the current URL of a web console page.
#[doc(hidden)]
pub fn new_page(path: &str) -> &str {
    OLD_PAGES.iter().find(|(old, _)| *old == path.trim_end_matches('/')).map_or(path, |(_, new)| new)
}

/// Returns whether a node rejected a request because it does not know the route or the format of the body.
#[doc(hidden)]
pub fn is_unknown_request(failure: &Failure) -> bool {
    let starts = [NO_ROUTE, NO_PAGE, BAD_BODY, NO_DEFINITION_IN_DRY_RUN];
    failure.kind == Kind::Usage && starts.iter().any(|start| failure.message.starts_with(start))
}

fn rules_at(address: &str) -> &'static [Rule] {
    let (path, _) = split(address);
    ANSWERS.iter().find(|(pattern, _)| parameter(pattern, path).is_some()).map_or(&[], |(_, rules)| rules)
}

/// Adds the old field names to the response for `address`. Only a node can supply `packet_bytes`, because a command
/// does not know the value.
#[doc(hidden)]
pub fn add_old_names(address: &str, data: &mut Value, packet_bytes: Option<u32>) {
    add_old(rules_at(address), data, packet_bytes);
}

/// Adds the old field names to the JSON output of the command whose first word is `noun`.
pub fn add_old_names_of_command(noun: &str, data: &mut Value) {
    for (_, rules) in COMMANDS.iter().filter(|(old_noun, _)| *old_noun == noun) {
        add_old(rules, data, None);
    }
    add_empty_labels(data);
}

/// Adds the fields that release 0.4.0 returned even if they were empty, to the response for a request with `query`.
///
/// The CLI of release 0.3.0 refuses to change a workload that has those fields. A CLI does not send its version, but it
/// always reads a workload with `reports=settled` before a change, so that response is left as it is.
#[doc(hidden)]
pub fn add_empty_fields(query: &str, data: &mut Value) {
    if !query.split('&').any(|pair| pair == "reports=settled") {
        add_empty_labels(data);
    }
}

/// Adds the `selinux` field to every mount of a specification, which omits that field while it is empty.
fn add_empty_labels(value: &mut Value) {
    each("containers/mounts/*", value, &mut |mount| {
        if let Value::Object(fields) = mount {
            fields.entry("selinux").or_insert_with(|| "".into());
        }
    });
    each("*", value, &mut add_empty_labels);
}

/// Adds the new field names to an older node's response for `address`.
#[doc(hidden)]
pub fn add_new_names(address: &str, data: &mut Value) {
    add_new(rules_at(address), data);
}

fn add_old(rules: &[Rule], value: &mut Value, packet_bytes: Option<u32>) {
    for rule in rules {
        match (rule, &mut *value, packet_bytes) {
            (Rule::Within(path, rules), value, _) => each(path, value, &mut |it| add_old(rules, it, packet_bytes)),
            (Rule::Renamed(old, new), Value::Object(fields), _) => copy(fields, new, old, None),
            (Rule::Severity(old, new), Value::Object(fields), _) => copy(fields, new, old, Some(("ok", "well"))),
            (Rule::PacketBytes(old), Value::Object(fields), Some(bytes)) => {
                fields.entry(*old).or_insert(bytes.into());
            }
            (Rule::PacketText(old), Value::Object(fields), Some(_)) => {
                fields.entry(*old).or_insert(PACKET_TEXT.into());
            }
            _ => {}
        }
    }
}

fn add_new(rules: &[Rule], value: &mut Value) {
    for rule in rules.iter().rev() {
        match (rule, &mut *value) {
            (Rule::Within(path, rules), value) => each(path, value, &mut |it| add_new(rules, it)),
            (Rule::Renamed(old, new), Value::Object(fields)) => copy(fields, old, new, None),
            (Rule::Severity(old, new), Value::Object(fields)) => copy(fields, old, new, Some(("well", "ok"))),
            (Rule::SeverityReused(old, new), Value::Object(fields))
                if fields.get(*old).is_some_and(Value::is_string) =>
            {
                copy(fields, old, new, Some(("well", "ok")));
                fields.remove(*old);
            }
            _ => {}
        }
    }
}

/// Copies the field `from` to `to` if `to` is missing. `replaced` optionally maps one value to another.
fn copy(fields: &mut Map<String, Value>, from: &str, to: &str, replaced: Option<(&str, &str)>) {
    let Some(value) = fields.get(from).filter(|_| !fields.contains_key(to)) else { return };
    let value = replaced.filter(|(word, _)| value == word).map_or_else(|| value.clone(), |(_, word)| word.into());
    fields.insert(to.to_owned(), value);
}

fn each(path: &str, value: &mut Value, visit: &mut dyn FnMut(&mut Value)) {
    match (path.split_once('/').unwrap_or((path, "")), value) {
        (("", _), value) => visit(value),
        (("*", rest), Value::Array(items)) => items.iter_mut().for_each(|item| each(rest, item, visit)),
        (("*", rest), Value::Object(items)) => items.values_mut().for_each(|item| each(rest, item, visit)),
        ((name, rest), value) => value.get_mut(name).into_iter().for_each(|field| each(rest, field, visit)),
    }
}

/// Returns a copy of the metric families in `page` that have been renamed, using their old names.
pub fn old_metrics(page: &str) -> String {
    let mut text = String::new();
    for ([old, old_label, old_value], [new, new_label, new_value]) in OLD_METRICS {
        let starts = [format!("# HELP {new} "), format!("# TYPE {new} "), format!("{new}{{")];
        for line in page.lines().filter(|line| starts.iter().any(|start| line.starts_with(start))) {
            let line = line.replacen(new, old, 1).replace(&format!("{new_label}=\""), &format!("{old_label}=\""));
            text.extend([&line.replace(&format!("=\"{new_value}\""), &format!("=\"{old_value}\"")), "\n"]);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn commands_print_the_empty_label_of_a_mount() {
        let with_mounts = |mounts: Value| json!({ "revisions": [{ "spec": { "containers": { "mounts": mounts } } }] });
        let mut data = with_mounts(json!([{}, { "selinux": "Z" }]));
        add_old_names_of_command("workload", &mut data);
        assert_eq!(data, with_mounts(json!([{ "selinux": "" }, { "selinux": "Z" }])));
    }

    #[test]
    fn response_has_the_empty_label_of_a_mount_unless_it_is_read_for_a_change() {
        let with_mount = |mount: Value| json!([{ "spec": { "containers": { "mounts": [mount] } } }]);
        for (query, expected) in [
            ("", json!({ "selinux": "" })),
            ("node=web", json!({ "selinux": "" })),
            ("reports=settled", json!({})),
            ("node=web&reports=settled", json!({})),
        ] {
            let mut data = with_mount(json!({}));
            add_empty_fields(query, &mut data);
            assert_eq!(data, with_mount(expected), "{query}");
        }
    }

    #[test]
    fn dry_run_that_an_older_node_rejects_is_an_unknown_request() {
        assert!(is_unknown_request(&Failure::usage("a new definition cannot be rehearsed")));
        assert!(!is_unknown_request(&Failure::usage("the port is missing")));
    }

    #[test]
    fn old_field_names_are_added_with_their_old_values() {
        let problem = json!({ "severity": "at-risk", "hint": "Wait" });
        let mut overview = json!({
            "severity": "ok", "health": { "servers": 0 }, "problems": [problem],
            "cards": [{ "severity": "ok", "heard": { "stats": { "version": "2" } } }, { "heard": { "stats": null } }],
        });
        add_old_names("/api/console/overview?node=web", &mut overview, None);
        let stats = json!({ "version": "2", "release": "2" });
        let expected = json!({
            "severity": "ok", "health": { "servers": 0 },
            "problems": [{ "severity": "at-risk", "health": "at-risk", "hint": "Wait", "next": "Wait" }],
            "cards": [
                { "severity": "ok", "stands": "well", "heard": { "stats": stats, "vitals": stats } },
                { "heard": { "stats": null, "vitals": null } },
            ],
        });
        assert_eq!(overview, expected);
        add_new_names("/api/console/overview", &mut overview);
        assert_eq!(overview, expected, "a current response must not be changed");
        let mut status = json!({ "circuits": [{}] });
        add_old_names("/api/status", &mut status, Some(1_200));
        assert_eq!(status["circuits"][0], json!({ "packet_bytes": 1_200, "packet_words": PACKET_TEXT }));
    }

    #[test]
    fn response_from_an_older_node_gets_the_new_field_names() {
        let mut overview = json!({ "health": "well", "cards": [{ "heard": { "vitals": { "health": "failing" } } }] });
        add_new_names("/api/console/overview", &mut overview);
        assert_eq!((&overview["severity"], overview.get("health")), (&json!("ok"), None));
        assert_eq!(overview["cards"][0]["heard"]["stats"]["severity"], "failing");
        for mut hostile in [json!(7), json!([1]), json!({ "cards": "x", "problems": [null, []] })] {
            let before = hostile.clone();
            add_new_names("/api/console/overview", &mut hostile);
            assert_eq!(hostile, before);
        }
    }

    #[test]
    fn request_paths_convert_between_old_and_new_forms() {
        let unknown = Failure::usage("the console has no page \"explain\"");
        for (method, old, new) in [
            ("GET", "/api/console/why?link=db", "/api/console/explain?link=db"),
            ("POST", "/api/links/trial/trial", "/api/links/trial/test"),
        ] {
            assert_eq!(new_address(method, old).as_deref(), Some(new));
            assert_eq!(old_address(method, new, &unknown).as_deref(), Some(old));
            assert_eq!(old_address(method, new, &Failure::usage("a test takes 1 to 30 s")), None);
        }
        assert_eq!(new_address("GET", "/api/links/db/trial"), None);
        let (old, new) = (json!({ "kind": "death", "seconds": 5 }), json!({ "kind": "relay-loss", "seconds": 5 }));
        assert_eq!(new_body(old.to_string().into_bytes()), new.to_string().into_bytes());
        assert_eq!((old_body(&new), new_body(b"{".to_vec())), (old, b"{".to_vec()));
        assert_eq!([new_page("/why/"), new_page("/tree")], ["/explain", "/tree"]);
    }

    #[test]
    fn the_old_metric_has_its_old_label_and_values() {
        let page = "# HELP postroad_severity It.\n# TYPE postroad_severity gauge\npostroad_severity{severity=\"ok\"} 0\n\
                    postroad_severity{severity=\"at risk\"} 1\npostroad_flows 3\n";
        let old = "# HELP postroad_health It.\n# TYPE postroad_health gauge\npostroad_health{state=\"well\"} 0\n\
                   postroad_health{state=\"at risk\"} 1\n";
        assert_eq!(old_metrics(page), old);
    }
}
