//! Verifies that the hint of each error resolves it. Each case runs the rejected command, does exactly what the hint
//! advises, and then runs the command again, which must now succeed.

mod cases;
mod not_walked;

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use postroad_cluster::refusal::Code;
use postroad_test_support::{
    advised,
    hosts::{CommandOutput, Hosts, WAIT_TIMEOUT},
    source,
};
use rustix::process::Signal;
use serde_json::Value;

use cases::{CONTROLS, Case, FLEET, NODES, Remedy};
use not_walked::NOT_WALKED;

/// More than the number of names in either table.
const HOSTS: usize = 24;

/// Runs the lines of the table and follows the hints, as an operator would.
struct Operator {
    hosts: Hosts,
    /// The names of the hosts, in the order in which they were first used.
    names: Vec<String>,
    /// The last token that `token create` created.
    token: Value,
}

impl Operator {
    /// Starts a cluster with one control node, ams-1.
    fn new() -> Self {
        let mut hosts = Hosts::new(HOSTS);
        hosts.init_cluster();
        Self { hosts, names: vec!["ams-1".to_owned()], token: Value::Null }
    }

    /// Returns the host of a line, and its command with all placeholders filled in.
    fn read(&mut self, line: &str) -> (usize, String) {
        let (name, command) = line.split_once(": ").unwrap_or_else(|| panic!("{line:?} does not specify a host"));
        let host = self.names.iter().position(|known| known == name).unwrap_or_else(|| {
            self.names.push(name.to_owned());
            self.names.len() - 1
        });
        (host, self.fill(command))
    }

    fn fill(&self, text: &str) -> String {
        let mut text = text.replace("DIR", &self.hosts.path("").display().to_string());
        if !self.token.is_null() {
            let token = self.token["token"].as_str().unwrap();
            text = text.replace("INVITATION", &Hosts::invitation(&self.token)).replace("TOKEN", token);
        }
        for (host, name) in self.names.iter().enumerate() {
            let data = self.hosts.path(&format!("data-{host}")).display().to_string();
            text = text.replace(&format!("@{name}"), &self.hosts.address(host)).replace(&format!("~{name}"), &data);
        }
        text
    }

    fn cli(&mut self, line: &str) -> CommandOutput {
        let (host, command) = self.read(line);
        let output = self.hosts.cli(host, &command);
        if output.json["data"]["seeds"].is_array() {
            self.token = output.json["data"].clone();
        }
        output
    }

    /// Runs a line that must succeed.
    #[track_caller]
    fn run(&mut self, line: &str) {
        if let Some(command) = line.strip_prefix("$ ") {
            let command = self.fill(command);
            assert!(Command::new("sh").args(["-c", &command]).status().unwrap().success(), "{command}");
            return;
        }
        match self.read(line) {
            (host, command) if command == "node" => self.hosts.start(host),
            (host, command) if command == "stop" => assert_eq!(self.hosts.signal(host, Signal::TERM), Some(0)),
            (host, command) => {
                let mut output = self.cli(line);
                if output.json["error"]["code"] == "NOT_CONFIRMED" {
                    output = self.cli(&format!("{line} --yes"));
                }
                assert!(!output.json["data"].is_null(), "{line}: {} {}", output.json, output.text);
                if command == "leave" {
                    self.hosts.nodes[host].take().unwrap().wait().unwrap();
                }
            }
        }
    }

    /// Runs the rejected command again. A node that was just started may need a few seconds before it counts.
    #[track_caller]
    fn run_again(&mut self, case: &Case) {
        if case.refused.ends_with(": node") {
            return self.run(case.refused);
        }
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let output = self.cli(case.refused);
            if !output.json["data"].is_null() {
                return;
            }
            let still_refused = output.json["error"]["code"] == case.code && Instant::now() < deadline;
            assert!(still_refused, "{}, again: {} {}", case.refused, output.json, output.text);
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    #[track_caller]
    fn walk(&mut self, case: &Case) {
        for line in case.given {
            self.run(line);
        }
        let output = self.cli(case.refused);
        let error = &output.json["error"];
        assert_eq!(error["code"], case.code, "{}: {} {}", case.refused, output.json, output.text);
        let hint = error["hint"].as_str().unwrap_or_default();
        println!("{}: {}\n    {hint}", case.refused, case.code);
        match case.remedy {
            Remedy::First(lines) => {
                for line in lines {
                    let advised = if line.starts_with("$ ") { (*line).to_owned() } else { case.command(hint, line) };
                    self.run(&advised);
                }
                self.run_again(case);
            }
            Remedy::Start(host) => {
                let status = self.cli(&case.command(hint, &format!("{host}: status")));
                let hint = status.json["error"]["hint"].as_str().unwrap_or_default();
                assert!(hint.starts_with("Start it: postroad ") && hint.ends_with(" node"), "{hint}");
                self.run(&format!("{host}: node"));
                self.run_again(case);
            }
            Remedy::Instead(line) => self.run(&case.command(hint, line)),
            Remedy::See(line, needed) => {
                let shown = self.cli(&case.command(hint, line)).done().to_string();
                assert!(shown.contains(&format!("{needed:?}")), "{hint:?} does not lead to {needed}: {shown}");
            }
            Remedy::With(flag) => {
                let at = hint.find(flag).unwrap_or_else(|| panic!("{hint:?} does not suggest {flag}"));
                self.run(&with_flag(case.refused, &case.fill_in(advised::phrase(&hint[at..]))));
            }
            Remedy::ByHand(words, lines) => {
                assert!(hint.contains(&self.fill(words)), "{hint:?} does not suggest {words:?}");
                for line in lines {
                    self.run(line);
                }
            }
        }
    }
}

impl Case {
    /// Finds the command in the hint that starts like `line`, and prefixes it with the line's host.
    #[track_caller]
    fn command(&self, hint: &str, line: &str) -> String {
        let (host, beginning) = line.split_once(": ").unwrap();
        let advised = advised::commands(hint).into_iter().find(|command| command.starts_with(beginning));
        let advised = advised.unwrap_or_else(|| panic!("{}: {hint:?} does not suggest {beginning:?}", self.refused));
        format!("{host}: {}", self.fill_in(&advised))
    }

    fn fill_in(&self, advised: &str) -> String {
        self.values.iter().fold(advised.to_owned(), |line, (word, value)| line.replace(word, value))
    }
}

/// Returns the line with a flag and its value, replacing any existing value of that flag.
fn with_flag(line: &str, flag: &str) -> String {
    let name = flag.split(' ').next().unwrap_or_default();
    let Some((before, after)) = line.split_once(&format!(" {name} ")) else { return format!("{line} {flag}") };
    let after = after.split_once(' ').map_or("", |(_, after)| after);
    format!("{before} {flag} {after}")
}

#[test]
fn hints_resolve_node_errors() {
    let mut operator = Operator::new();
    for line in FLEET {
        operator.run(line);
    }
    for case in NODES {
        operator.walk(case);
    }
}

#[test]
fn hints_resolve_control_node_errors() {
    let mut operator = Operator::new();
    for case in CONTROLS {
        operator.walk(case);
    }
}

/// Returns the error codes that the binary itself uses for rejections, as in `Failure::refused("NOT_JOINED", …)`.
fn binary_error_codes() -> BTreeSet<String> {
    let sources = source::all(Path::new(env!("CARGO_MANIFEST_DIR")));
    let mut found = BTreeSet::new();
    for source in sources.iter().filter(|source| source.is_rust() && source.path.starts_with("src/")) {
        let code: String = source.lines.iter().filter(|line| !line.test).map(|line| line.raw.trim()).collect();
        for call in ["Failure::refused(", "Failure::not_found(", "unknown(", "exposed: "] {
            let arguments = code.split(call).skip(1);
            let codes = arguments.filter_map(|arguments| arguments.strip_prefix('"')?.split('"').next());
            found.extend(codes.map(str::to_owned));
        }
    }
    found
}

#[test]
fn every_error_hint_is_tested_or_has_documented_exemption() {
    let mut codes = binary_error_codes();
    assert!(codes.len() > 30, "too few error codes were found in the source: {codes:?}");
    codes.extend(Code::ALL.iter().map(ToString::to_string));
    let walked: BTreeSet<&str> = NODES.iter().chain(CONTROLS).map(|case| case.code).collect();
    for (test, file) in NOT_WALKED.iter().filter_map(|(reason, _)| reason.split_once(" in ")) {
        let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap_or_default();
        assert!(text.contains(&format!("fn {test}()")), "{file} has no test {test}");
    }
    let mut excused = BTreeSet::new();
    for code in NOT_WALKED.iter().flat_map(|(_, codes)| codes.iter().copied()) {
        assert!(codes.contains(code), "{code} no longer exists");
        assert!(!walked.contains(code) && excused.insert(code), "{code} is listed twice");
    }
    let missing: Vec<&String> =
        codes.iter().filter(|code| !walked.contains(code.as_str()) && !excused.contains(code.as_str())).collect();
    assert!(missing.is_empty(), "these codes are neither tested nor exempt: {missing:?}");
}
