//! A Model Context Protocol client can use the workload commands, and gets the same fields and errors.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::net::UnixListener,
    process::Stdio,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    workloads::{SERVER, cluster},
};
use serde_json::{Value, json};

fn call(id: &str, tool: &str, arguments: &Value) -> Value {
    json!({ "id": id, "method": "tools/call", "params": { "name": tool, "arguments": arguments } })
}

fn manage(line: &str) -> Value {
    call(line, "manage_availability", &json!({ "command": line.split(' ').collect::<Vec<_>>() }))
}

fn docker(operation: &str, field: &str, value: &str) -> Value {
    call(operation, "manage_docker_availability", &json!({ "operation": operation, "workload": "api", field: value }))
}

/// Pipes lines to the server as a script would, and returns the responses.
fn answers(hosts: &Hosts, lines: &[String]) -> Vec<Value> {
    fs::write(hosts.path("requests"), lines.join("\n")).unwrap();
    let requests = fs::File::open(hosts.path("requests")).unwrap();
    let output = hosts.command(0, &["--json", "workload", "mcp"]).stdin(requests).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

// AV-38
#[test]
fn av38_commands_are_exposed_as_mcp_tools() {
    let hosts = cluster(SERVER);
    let exchange = [
        (json!({ "id": 1, "method": "initialize" }), "\"protocolVersion\":\"2025-06-18\"", None),
        (json!({ "id": 2, "method": "tools/list" }), "manage_availability", None),
        (manage("set --help"), "--max-unavailable", Some(false)),
        (manage("list"), "workloads", Some(false)),
        (manage("add api --run /srv/api --on nowhere"), "NODE_UNKNOWN", Some(true)),
        (manage("remove api"), "NOT_CONFIRMED", Some(true)),
        (manage("logs api --follow"), "it never exits", Some(true)),
        (manage("list --data /elsewhere"), "unexpected argument", Some(true)),
        (call("text", "manage_availability", &json!({ "command": "list" })), "-32602", None),
        (docker("enable", "image", "api:1"), "NO_ENGINE", Some(true)),
        (docker("check", "host", "ams-1"), "no node named ams-1 has a container engine", Some(true)),
        (docker("disable", "confirm", "yes"), "confirm must be api", Some(true)),
        (call("reader", "list_workloads", &json!({})), "workloads", Some(false)),
        (call("logs", "read_workload_logs", &json!({ "workload": "api", "lines": 3 })), "api", Some(true)),
        (call("flag", "show_workload", &json!({ "workload": "--help" })), "USAGE", Some(true)),
        (call("unknown", "remove_workload", &json!({})), "-32602", None),
    ];
    let mut lines: Vec<String> = exchange.iter().map(|(request, ..)| request.to_string()).collect();
    lines.insert(1, json!({ "method": "notifications/initialized" }).to_string());
    lines.insert(2, "no JSON".to_owned());
    let found = answers(&hosts, &lines);
    assert_eq!(found.len(), exchange.len() + 1, "{found:?}");
    let response = |id: &Value| found.iter().find(|response| response["id"] == *id).unwrap();
    for (request, expected, is_error) in &exchange {
        let response = response(&request["id"]);
        assert_eq!(response["result"]["isError"].as_bool(), *is_error, "{response}");
        assert!(response.to_string().contains(expected), "{response}");
    }
    assert_eq!(response(&Value::Null)["error"]["code"], -32_700);
    for tool in response(&json!(2))["result"]["tools"].as_array().unwrap() {
        assert_eq!(
            tool["annotations"]["readOnlyHint"],
            !tool["name"].as_str().unwrap().starts_with("manage_"),
            "{tool}"
        );
    }

    // The protocol revision that has no handshake.
    let meta = json!({
        "io.modelcontextprotocol/protocolVersion": "2026-07-28",
        "io.modelcontextprotocol/clientInfo": { "name": "test", "version": "1" },
        "io.modelcontextprotocol/clientCapabilities": {},
    });
    let lines = ["server/discover", "tools/list"].map(|method| {
        json!({ "jsonrpc": "2.0", "id": method, "method": method, "params": { "_meta": meta } }).to_string()
    });
    let found = answers(&hosts, &lines);
    assert_eq!(found.len(), lines.len());
    let mut mistyped = call("text", "manage_availability", &json!({ "command": "list" }));
    mistyped["params"]["_meta"] = meta;
    assert_eq!(answers(&hosts, &[mistyped.to_string()])[0]["result"]["isError"], true);
    for response in found {
        let result = &response["result"];
        assert!(
            result["resultType"] == "complete" && result["ttlMs"].is_u64() && result["cacheScope"].is_string(),
            "{response}"
        );
    }
}

#[test]
fn long_command_does_not_block_ping_and_can_be_cancelled() {
    let hosts = Hosts::new(1);
    // A node that never responds.
    let socket = hosts.path("silent.sock");
    let node = UnixListener::bind(&socket).unwrap();
    let mut command = hosts.command(0, &["--node", socket.to_str().unwrap(), "workload", "mcp"]);
    let mut server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = server.stdin.take().unwrap();
    let mut output = BufReader::new(server.stdout.take().unwrap()).lines();
    writeln!(input, "{}", manage("stop api")).unwrap();
    let (mut asked, _) = node.accept().unwrap();
    writeln!(input, "{}", json!({ "id": "ping", "method": "ping" })).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&output.next().unwrap().unwrap()).unwrap()["id"], "ping");

    writeln!(input, "{}", json!({ "method": "notifications/cancelled", "params": { "requestId": "stop api" } }))
        .unwrap();
    asked.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    std::io::copy(&mut asked, &mut std::io::sink()).expect("the command ended");
    drop(input);
    assert!(output.next().is_none() && server.wait().unwrap().success());
}
