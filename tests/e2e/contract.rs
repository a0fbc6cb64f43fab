//! Checks the interface that scripts may rely on, as recorded from the binary in `tests/contract/`. Every line there
//! must remain true in every release, and every name that the binary exposes needs a line. `docs/design/extending.md`
//! explains how to add lines.

mod answers;
mod cluster;
mod codes;
mod commands;
mod keys;
mod lines;
mod optional;
mod shape;

use std::{env, io::Write as _, process::Stdio};

use postroad_test_support::tour::Program;
use serde_json::{Value, json};

use self::lines::Lines;

/// Returns the binary of another release, if the test should record that release's names.
fn other_program() -> Option<Program> {
    env::var_os("POSTROAD_CONTRACT_PROGRAM").map(|path| Program::at(path.into()))
}

fn program() -> Program {
    other_program().unwrap_or_else(Program::own)
}

#[test]
fn mcp_tools_keep_their_parameters() {
    let program = program();
    let mut found = Lines::default();
    if !program.is_first() {
        let mut server =
            program.command(&["workload", "mcp"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        writeln!(server.stdin.take().unwrap(), "{}", json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/list" }))
            .unwrap();
        let response: Value = serde_json::from_slice(&server.wait_with_output().unwrap().stdout).unwrap();
        for tool in response["result"]["tools"].as_array().unwrap() {
            let name = tool["name"].as_str().unwrap();
            let schema = &tool["inputSchema"];
            // A new required parameter would break every caller.
            found.add(name, format!("tool that requires {}", schema["required"]));
            for (parameter, schema) in schema["properties"].as_object().unwrap() {
                let types = [&schema["type"], &schema["items"]["type"]].into_iter().filter_map(Value::as_str);
                found.add(format!("{name} {parameter}"), types.collect::<Vec<_>>().join(" of "));
            }
        }
    }
    lines::hold_all("mcp.txt", &found);
}
