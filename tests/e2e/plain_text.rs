//! In text from programs and file names, tabs are preserved, colour sequences are removed entirely, and nothing can
//! control the terminal.

use std::{fs, process::Command};

use postroad_test_support::{
    console::{reader_url, request},
    hosts::Hosts,
    ports::free_port,
    programs,
    workloads::cluster,
};
use rustix::process::Signal;
use serde_json::{Value, json};

const PROGRAM: &str = r#"#!/bin/sh
printf 'a\tb \033[1;32mINFO\033[0m \007\r\n'
[ -z "$FAIL" ] && exec sleep 1000
"#;
const SHOWN: &str = "a\tb INFO ·";

fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn printed_on_terminal(command: &Command) -> String {
    let words = [command.get_program()].into_iter().chain(command.get_args()).map(|word| word.to_str().unwrap());
    let mut script = Command::new("script");
    script.args(["--quiet", "--command", &shlex::try_join(words).unwrap(), "/dev/null"]);
    printed(script.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?)))))
}

#[test]
fn replica_log_line_is_rendered_identically_everywhere() {
    let Some(_) = programs::find(&["script"]) else { return };
    let mut hosts = cluster(PROGRAM);
    let console = format!("127.0.0.1:{}", free_port());
    hosts.configure(0, &format!("[workload]\nrun = \"on\"\n[console]\nlisten = \"{console}\"\n"));
    hosts.cli(0, "node reload").done();
    hosts.cli(0, &format!("workload add api --run {} --on ams-1", hosts.path("api").display())).done();
    let data = hosts.until(0, "workload logs api", |data| data.to_string().contains("INFO"));
    assert_eq!(data["logs"][0]["lines"], json!([SHOWN]));
    let mut logs = hosts.command(0, &["workload", "logs", "api"]);
    assert_eq!(printed(&mut logs).trim_end(), SHOWN);
    assert!(printed_on_terminal(&logs).contains(SHOWN));

    let tool = json!({ "name": "read_workload_logs", "arguments": { "workload": "api" } });
    fs::write(hosts.path("call"), json!({ "id": 1, "method": "tools/call", "params": tool }).to_string()).unwrap();
    let response = printed(hosts.command(0, &["workload", "mcp"]).stdin(fs::File::open(hosts.path("call")).unwrap()));
    let response: Value = serde_json::from_str(&response).unwrap();
    assert!(
        response["result"]["content"][0]["text"].as_str().unwrap().contains(&json!(SHOWN).to_string()),
        "{response}"
    );

    let failed = printed(&mut hosts.command(0, &["workload", "set", "api", "--env", "FAIL=1"]));
    assert!(failed.contains(SHOWN), "{failed}");
    let (_, _, page) = request(&reader_url(&hosts, 0, console), "GET", "/rollouts/api", "");
    assert!(page.contains(SHOWN), "{page}");

    hosts.cli(0, "workload stop api").done();
    hosts.signal(0, Signal::TERM);
    assert!(printed(&mut logs).contains(SHOWN));
}

#[test]
fn file_name_in_error_cannot_inject_terminal_escapes() {
    let Some(_) = programs::find(&["script"]) else { return };
    let hosts = Hosts::new(1);
    let file = hosts.path("odd\x1b[2J\u{9b}\u{202e}name");
    let file = file.to_str().unwrap();
    for words in [&["--config", file, "status"][..], &["--json", "--config", file, "status"], &["status", file]] {
        let mut command = hosts.command(0, words);
        for text in [printed_on_terminal(&command), printed(&mut command)] {
            assert!(text.contains("odd") && !text.contains(['\x1b', '\u{9b}', '\u{202e}']), "{text:?}");
        }
    }
}
