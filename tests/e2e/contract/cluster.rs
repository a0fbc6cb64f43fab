//! The parts of the contract that need a running cluster: JSON, metrics, routes, settings and exit statuses.

use std::{
    collections::BTreeMap,
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use clap::CommandFactory as _;
use postroad::{api, cli::Cli, console::html::PAGES};
use postroad_test_support::tour::{
    Outcome, Tour, WAIT_TIMEOUT,
    http::{self, Exchange},
    script::{self, Step},
};
use serde_json::Value;

use super::{
    lines::{self, Findings, Lines},
    optional::Optional,
    shape::{self, Shapes},
};

const API: &str = "json-api.txt";
const COMMANDS: &str = "json-commands.txt";
const EXITS: &str = "exits.txt";
const METRICS: &str = "metrics.txt";
const ROUTES: &str = "routes.txt";
const SETTINGS: &str = "settings.txt";
const FILES: [&str; 6] = [API, COMMANDS, EXITS, METRICS, ROUTES, SETTINGS];

/// The JSON of an old route is recorded under the new route, which has the same handler.
const ALIASES: [(&str, &str); 4] =
    [("/why", "/explain"), ("/vitals", "/stats"), ("/placements", "/circuits"), ("/trial", "/test")];

/// A field is only recorded if it appears in this many consecutive rounds, because every later run has to find it.
const STEADY_ROUNDS: usize = 4;

const BETWEEN_ROUNDS: Duration = Duration::from_secs(1);

/// This list has an entry for only 30 s after a node has counted a relay failure, and one round of reading may take
/// longer than that.
const FAILING_RELAYS: &str = "diagnose .overview.cards[].heard.stats.failing_relays[]";

/// The maximum number of relay failures to simulate for that. An overloaded node may miss a short failure, in which
/// case it blames no relay.
const RELAY_FAILURES_MAX: usize = 8;

/// How long a failure may take to appear. An overloaded node only checks its relays every 20 s.
const FAILURE_SHOWS_WITHIN: Duration = Duration::from_secs(30);

/// Contract lines, by file.
type LinesByFile = BTreeMap<&'static str, Lines>;

fn empty_files() -> LinesByFile {
    FILES.map(|file| (file, Lines::default())).into()
}

fn merge(into: &mut LinesByFile, more: &LinesByFile) {
    for (file, lines) in into {
        lines.extend(&more[file]);
    }
}

fn take_all(tour: &mut Tour, section: &str) -> LinesByFile {
    let shapes = Shapes::new();
    let mut found = empty_files();
    for (step, mut outcome) in tour.take_all(section) {
        // Responses that are read while the cluster is changing differ from run to run.
        outcome.exchanges.retain(|exchange| section == "read" || exchange.method != "GET");
        if step.until.is_some() {
            outcome = Outcome { exchanges: outcome.exchanges, ..Outcome::default() };
        }
        note(&shapes, &step, &outcome, &mut found);
    }
    found
}

fn note(shapes: &Shapes, step: &Step, outcome: &Outcome, found: &mut LinesByFile) {
    let words: Vec<&str> = step.line.split(' ').collect();
    let mut add_json = |file, source: &str, value| shapes.add(source, value, found.get_mut(file).unwrap());
    for Exchange { method, path, request, answer, status } in &outcome.exchanges {
        let route = format!("{method} {}", pattern(path));
        let route = ALIASES.iter().fold(route, |route, (old, new)| route.replace(old, new));
        add_json(API, "envelope", answer);
        if *status == 200 {
            add_json(API, &route, &answer["data"]);
            if request.is_object() {
                add_json(API, &format!("{route} request"), request);
            }
        }
    }
    match words[..] {
        ["webhook"] => add_json(API, "webhook", &outcome.json),
        ["metrics", _] => shape::metrics(&outcome.text, found.get_mut(METRICS).unwrap()),
        _ if outcome.exit.is_none() => {}
        _ => {
            add_json(COMMANDS, "envelope", &outcome.json);
            if !step.fails {
                add_json(COMMANDS, &command_name(&words), &outcome.json["data"]);
            }
        }
    }
    let mut add = |file, name: String, kind: String| found.get_mut(file).unwrap().add(name, kind);
    for exchange in outcome.exchanges.iter().filter(|exchange| exchange.status == 200) {
        add(ROUTES, format!("api {} {}", exchange.method, pattern(&exchange.path)), "route".to_owned());
    }
    if let Some(exit) = outcome.exit {
        let code = outcome.json["error"]["code"].as_str().map_or_default(|code| format!(", {code}"));
        let name = if step.fails { step.line.clone() } else { command_name(&words) };
        add(EXITS, format!("{name} on {}", step.node), format!("exit {exit}{code}"));
    }
}

/// Returns the words of a command that precede its arguments, as they were typed.
fn command_name(words: &[&str]) -> String {
    let root = Cli::command();
    let names = words.iter().scan(&root, |command, word| {
        *command = command.find_subcommand(word)?;
        Some(*word)
    });
    names.collect::<Vec<_>>().join(" ")
}

/// Returns the path with each name replaced by `{}`, and an actor path replaced by `{*}`.
fn pattern(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('?').next().unwrap().split('/') {
        match parts.last().copied() {
            Some("actor" | "actors" | "recording" | "restart") => return format!("{}/{{*}}", parts.join("/")),
            Some("settings" | "trace" | "tokens") => parts.push("{}"),
            _ if part.starts_with('{') || part.contains(|ch: char| ch.is_ascii_digit()) => parts.push("{}"),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Requests every current and former URL from the console and the admin ports, and records the kind of each response.
fn addresses(tour: &mut Tour, found: &mut Lines) {
    let line = "console --make-token reader-1 --role read".to_owned();
    let created = tour.attempt(&Step { node: "ams-1".to_owned(), line, ..Step::default() }).json;
    let token = created["data"]["token"].as_str().unwrap_or_else(|| panic!("{created}"));
    let pages = PAGES.iter().map(|page| page.path.replace("PATH", "node/control").replace("ID", "{trace}"));
    let mut names: Vec<String> = pages.map(|path| format!("ams-1-console GET {path}")).collect();
    names.extend(script::lines_under("tour.txt", "addresses"));
    let recorded = Lines::recorded(ROUTES);
    names.extend(recorded.iter().map(|(name, _)| name.to_owned()).filter(|name| !name.starts_with("api ")));
    names.sort();
    names.dedup();
    for name in names {
        let [port, method, path] = name.split(' ').collect::<Vec<_>>()[..] else { panic!("{name}") };
        let address = tour.fill(&format!("{{{port}}}"));
        let Ok(tcp) = TcpStream::connect(&address) else { continue };
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let headers = format!("Host: {address}\r\nAuthorization: Bearer {token}\r\n");
        let response = http::ask_with(tcp, &headers, method, &tour.fill(path), "").unwrap();
        if !matches!(response.word(1), "400" | "404" | "405") {
            found.add(
                &name,
                format!("{} {}", response.word(1), response.header("content-type").split(';').next().unwrap()),
            );
        }
    }
}

/// Adds the listed settings, plus the settings in the contract that are still available under an old name.
fn settings(tour: &mut Tour, found: &mut Lines) {
    let mut ask = |line: String| tour.attempt(&Step { node: "ams-1".to_owned(), line, ..Step::default() }).json;
    for setting in ask("setting list".to_owned())["data"]["settings"].as_array().unwrap() {
        found.add(setting["name"].as_str().unwrap(), "setting");
    }
    for (name, kind) in Lines::recorded(SETTINGS).iter() {
        if !found.has(name, kind) && ask(format!("setting show {name}")).get("data").is_some_and(Value::is_object) {
            found.add(name, kind);
        }
    }
}

/// Simulates a relay failure and repeats only `diagnose` until it reports the failure. If it never does, the contract
/// check lists the missing lines.
fn show_failing_relay(tour: &mut Tour, found: &mut LinesByFile) {
    let step = |node: &str, line: &str| Step { node: node.to_owned(), line: line.to_owned(), ..Step::default() };
    let failure = step("web-1", "link test link-1 --seconds 1 --kill-relay --yes");
    let diagnose = step("ams-1", "diagnose");
    let shapes = Shapes::new();
    let is_shown = |found: &LinesByFile| found[COMMANDS].has(FAILING_RELAYS, "array");
    for _ in 0..RELAY_FAILURES_MAX {
        if is_shown(found) {
            return;
        }
        tour.attempt(&failure);
        let deadline = Instant::now() + FAILURE_SHOWS_WITHIN;
        while !is_shown(found) && Instant::now() < deadline {
            thread::sleep(BETWEEN_ROUNDS);
            note(&shapes, &diagnose, &tour.attempt(&diagnose), found);
        }
    }
}

/// Returns whether the contract has a missing line that another round of reading could find, which is the case if its
/// source is part of `round`.
fn is_incomplete(found: &LinesByFile, round: &LinesByFile) -> bool {
    [API, COMMANDS, EXITS, METRICS].into_iter().any(|file| {
        let is_read = |name: &str| match name.split_once(" .").or_else(|| name.split_once(" [")) {
            Some((source, _)) => source != "envelope" && round[file].has(&format!("{source} ."), lines::ANY),
            None => file == METRICS || round[file].has(name, lines::ANY),
        };
        Lines::recorded(file).iter().any(|(name, kind)| !found[file].has(name, kind) && is_read(name))
    })
}

fn keep_common(into: &mut LinesByFile, other: &LinesByFile) {
    for (file, lines) in into {
        *lines = lines.common(&other[file]);
    }
}

/// Returns the names that a contract file must have but is missing.
fn missing_names(file: &str, steady: &LinesByFile, optional: &Optional) -> Vec<String> {
    let recorded = Lines::recorded(file);
    let mut names = recorded.missing(&steady[file].promised());
    names.retain(|name| ![API, COMMANDS].contains(&file) || optional.is_certain(name, &recorded));
    names
}

/// Returns whether lines need to be added, which requires more than one observation.
fn has_new_lines(steady: &LinesByFile, optional: &Optional) -> bool {
    lines::is_appending() || FILES.iter().any(|file| !missing_names(file, steady, optional).is_empty())
}

/// Runs the tour on a new cluster. Returns everything that was observed, and the subset that appeared in every round of
/// reading.
fn observe(optional: &Optional) -> (LinesByFile, LinesByFile) {
    let is_own = super::other_program().is_none();
    let mut tour = Tour::new(super::program(), super::program());
    let mut once = take_all(&mut tour, "build");
    addresses(&mut tour, once.get_mut(ROUTES).unwrap());
    settings(&mut tour, once.get_mut(SETTINGS).unwrap());
    for (method, path) in api::routes().filter(|_| is_own) {
        once.get_mut(ROUTES).unwrap().add(format!("api {method} {}", pattern(&format!("/api/{path}"))), "route");
    }
    let mut found = once.clone();
    let mut steady = take_all(&mut tour, "read");
    merge(&mut found, &steady);
    if is_own {
        show_failing_relay(&mut tour, &mut found);
    }
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for rounds in 1.. {
        let is_waiting = is_own && is_incomplete(&found, &steady) && Instant::now() < deadline;
        if !is_waiting && (rounds >= STEADY_ROUNDS || !has_new_lines(&steady, optional)) {
            break;
        }
        thread::sleep(BETWEEN_ROUNDS);
        let round = take_all(&mut tour, "read");
        keep_common(&mut steady, &round);
        merge(&mut found, &round);
    }
    merge(&mut once, &take_all(&mut tour, "change"));
    merge(&mut found, &once);
    merge(&mut steady, &once);
    (found, steady)
}

#[test]
fn json_metrics_routes_and_settings_are_backward_compatible() {
    let optional = Optional::of_sources();
    let (found, mut steady) = observe(&optional);
    if has_new_lines(&steady, &optional) {
        // Anything that appears in only one cluster is incidental.
        keep_common(&mut steady, &observe(&optional).1);
    }
    lines::hold(&FILES.map(|file| Findings {
        file,
        all: &found[file],
        steady: &steady[file],
        lacking: missing_names(file, &steady, &optional),
    }));
}
