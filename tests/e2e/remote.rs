//! Tests commands on a machine that runs no node, over a real sshd.

mod choice;
mod laptop;
mod web;

use std::{env::consts::ARCH, fs, io::Write as _, net::TcpListener, process::Stdio};

use clap::CommandFactory as _;
use postroad::cli::{
    Cli,
    reach::{self, Reach},
};
use postroad_test_support::{
    archives::{Key, script},
    hosts::Hosts,
    ports::free_address,
    streams::{Processes, Terminal},
    wait::eventually,
};
use rustix::process::{Signal, geteuid};
use serde_json::{Value, json};

use self::laptop::{Laptop, NAMES};

/// A later release that is a valid update target.
const LATER: &str = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"), ".99");

/// Starts the control node ams-1, the plain node fra-1, an empty host, and a laptop whose context has both nodes.
fn cluster() -> Option<(Hosts, Laptop)> {
    let mut hosts = Hosts::new(3);
    let key = Key::generate(&hosts.path(""));
    let release = key.pack(&hosts.path(""), LATER, ARCH, &script(&hosts.path(""), &format!("echo postroad {LATER}")));
    let common = format!("[workload]\nrun = \"on\"\n[update]\nkeys = [\"{}\"]\n", key.public);
    for host in 0..3 {
        hosts.configure(host, &format!("{common}[console]\nlisten = \"{}\"\n", free_address()));
    }
    let laptop = Laptop::for_hosts(&hosts)?;
    fs::rename(release.with_added_extension("minisig"), laptop.path("release.tar.gz.minisig")).unwrap();
    fs::rename(release, laptop.path("release.tar.gz")).unwrap();
    hosts.init_cluster();
    hosts.cli(1, &Hosts::join(&hosts.token("node"), NAMES[1])).done();
    hosts.start(1);
    laptop.cli("context add harbour ams-1 fra-1").done();
    laptop.logins();
    Some((hosts, laptop))
}

/// Returns the name of the node that responds to `status`.
fn answering(laptop: &Laptop, flags: &str) -> Value {
    let output = laptop.cli(&format!("{flags} status"));
    assert!(output.json["data"].is_object(), "{}", output.text);
    output.json["data"]["node"]["name"].clone()
}

/// Returns every runnable command with its full name.
fn commands() -> Vec<(String, clap::Command)> {
    let mut open: Vec<_> = Cli::command()
        .get_subcommands()
        .map(|subcommand| (subcommand.get_name().to_owned(), subcommand.clone()))
        .collect();
    let mut found = Vec::new();
    while let Some((name, command)) = open.pop() {
        open.extend(
            command
                .get_subcommands()
                .map(|subcommand| (format!("{name} {}", subcommand.get_name()), subcommand.clone())),
        );
        if !command.is_subcommand_required_set() {
            found.push((name, command));
        }
    }
    found
}

#[test]
fn every_command_is_classified_and_host_commands_require_host_name() {
    let all = commands();
    let mut listed: Vec<String> = Vec::new();
    for (_, noun, verbs) in reach::COMMANDS {
        listed.extend(verbs.split(' ').map(|verb| format!("{noun} {verb}").trim_end_matches(" -").to_owned()));
    }
    for (name, _) in &all {
        let count = listed.iter().filter(|entry| *entry == name).count();
        assert_eq!(
            count, 1,
            "declare once in src/cli/reach.rs whether postroad {name} applies to the cluster or to one host"
        );
    }
    assert_eq!(
        listed.iter().find(|name| !all.iter().any(|(known, _)| known == *name)),
        None,
        "a listed command does not exist"
    );
    for (name, id, _) in reach::WITH_ARGUMENT {
        let (_, command) = all.iter().find(|(known, _)| known == name).unwrap();
        assert!(command.get_arguments().any(|argument| argument.get_id() == id), "{name} has no {id}");
    }

    let hosts = Hosts::new(1);
    let Some(laptop) = Laptop::for_hosts(&hosts) else { return };
    let contexts = laptop.path(".config/postroad/contexts");
    fs::create_dir_all(&contexts).unwrap();
    fs::write(contexts.join("harbour.toml"), "\u{feff}[[hosts]]\r\ntarget = \"ams-1\"\r\nnode = \"ams-1\"\r\n")
        .unwrap();
    let join = "join --seed 127.0.0.1:1 --fingerprint 00 --token hush";
    for (name, _) in &all {
        let arguments = match name.as_str() {
            "actor" | "tail" | "link test" => "db",
            "control connect" => "127.0.0.1:1",
            "control recover" => "--lost fra-1 --yes",
            "init" | "restore" | "control promote" => "harbour --authority authority",
            "control found" => "harbour --name ams-1 --advertise 127.0.0.1:1 --fingerprint 00",
            "join" => &join[5..],
            "service install" | "service remove" => "--print",
            _ => "",
        };
        let (exit, code) = match reach::of(name).unwrap() {
            // This command's argument specifies the host.
            _ if name == "control promote" => (3, "HOST_NOT_IN_CONTEXT"),
            Reach::Node | Reach::Host => (2, "HOST_NOT_NAMED"),
            Reach::HostOnly => (2, "HOST_ONLY"),
            Reach::Here | Reach::Cluster => continue,
        };
        let error = laptop.cli(&format!("{name} {arguments}")).failed(exit, code);
        assert!(!error.contains("hush"), "{error}");
    }
    laptop.cli("console --make-token ann").failed(2, "HOST_NOT_NAMED");
    laptop.cli("--node ams-1 config check postroad.toml").failed(2, "USAGE");
    assert!(laptop.cli("node reload --force").text.contains("--node NODE --json node reload --force"));
    assert_eq!((laptop.connections(), laptop.path("data").exists()), (0, false));
}

#[test]
fn a_context_is_chosen_by_flag_variable_or_use_and_a_local_node_wins() {
    let Some((mut hosts, laptop)) = cluster() else { return };
    assert_eq!(answering(&laptop, ""), "ams-1");
    assert_eq!(answering(&laptop, "--node fra-1"), "fra-1");
    assert_eq!(answering(&laptop, "--context fra-1,ams-1"), "fra-1");
    let mut command = laptop.command("--json status");
    command.env("POSTROAD_CONTEXT", "ssh://fra-1");
    assert_eq!(Laptop::run(command).json["data"]["node"]["name"], "fra-1");
    laptop.cli("--context harbor status").failed(3, "CONTEXT_UNKNOWN");
    laptop.cli("--context=-oProxyCommand=x,y status").failed(2, "USAGE");
    laptop.cli("--node par-1 status").failed(3, "HOST_NOT_IN_CONTEXT");

    let data = hosts.path("data-1");
    laptop.logins();
    assert_eq!(answering(&laptop, &format!("--data {}", data.display())), "fra-1");
    assert_eq!(answering(&laptop, &format!("--node {}/api.sock", data.display())), "fra-1");
    laptop.cli(&format!("--context harbour --data {} status", data.display())).failed(2, "USAGE");
    std::os::unix::fs::symlink(&data, laptop.path("data")).unwrap();
    assert_eq!((answering(&laptop, ""), laptop.logins().len()), (json!("fra-1"), 0));
    assert_eq!(answering(&laptop, "--context harbour"), "ams-1");
    fs::remove_file(laptop.path("data")).unwrap();

    // A second cluster.
    let authority = hosts.path("other");
    let passphrase = hosts.path("passphrase");
    let files = format!("--authority {} --passphrase-file {}", authority.display(), passphrase.display());
    hosts.cli(2, &format!("init harbour --name par-1 --advertise {} {files}", hosts.address(2))).done();
    hosts.start(2);
    laptop.cli("context add harbour par-1").failed(3, "CONTEXT_MIXED");
    laptop.cli("context add staging par-1").done();
    assert_eq!(answering(&laptop, ""), "ams-1");
    let hint = laptop.cli("--context staging node show lon-1").failed(3, "NODE_UNKNOWN");
    assert!(hint.contains("postroad --context staging node list"), "{hint}");
    laptop.cli("context use staging").done();
    assert_eq!(answering(&laptop, ""), "par-1");
    laptop.cli("context remove staging").done();
    laptop.cli("status").failed(3, "CONTEXT_UNKNOWN");
    laptop.cli("context remove harbour fra-1").done();
    let left = json!([{ "name": "harbour", "current": false, "authority": null, "hosts": [{ "node": "ams-1", "target": "ams-1" }] }]);
    assert_eq!(laptop.cli("context list").done()["contexts"], left);
}

#[test]
fn a_surviving_host_is_added_to_a_context_whose_hosts_are_all_down() {
    let Some((mut hosts, laptop)) = cluster() else { return };
    let other_authority = hosts.path("other").display().to_string();
    let files = format!("--authority {other_authority} --passphrase-file {}", hosts.path("passphrase").display());
    hosts.cli(2, &format!("init harbour --name par-1 --advertise {} {files}", hosts.address(2))).done();
    hosts.start(2);
    laptop.cli("context remove harbour ams-1").done();
    laptop.cli(&format!("context add trusted fra-1 --authority {}", hosts.path("authority").display())).done();
    laptop.cli("context add nameless fra-1").done();
    let outdated = laptop.cli(&format!("context add outdated fra-1 --authority {other_authority}")).json.to_string();
    hosts.signal(1, Signal::TERM);

    let added = laptop.cli("context add harbour ams-1");
    assert!(added.exit == 0 && added.json.to_string().contains("also named harbour"), "{}", added.json);
    for refused in ["trusted par-1", "nameless ams-1"] {
        let output = laptop.cli(&format!("context add {refused}"));
        assert!(output.exit == 4 && output.json.to_string().contains("context remove"), "{}", output.json);
    }
    laptop.cli("context add trusted ams-1").done();
    assert!(outdated.contains("is not the current authority"), "{outdated}");
}

#[test]
fn removing_stolen_host_never_contacts_it_and_drops_it_from_context() {
    let Some((_hosts, laptop)) = cluster() else { return };
    laptop.cli("context remove harbour").done();
    laptop.cli("context add harbour fra-1 ams-1").done();
    laptop.logins();
    laptop.cli("node remove fra-1 --force --yes").done();
    assert!(laptop.logins().iter().all(|host| host == "ams-1"));
    let left = json!([{ "node": "ams-1", "target": "ams-1" }]);
    assert_eq!(laptop.cli("context list").done()["contexts"][0]["hosts"], left);
}

#[test]
fn reads_fail_over_from_lost_host_but_changes_are_not_retried() {
    let Some((mut hosts, laptop)) = cluster() else { return };
    // The four requests of `diagnose` share one login, and all commands reuse the connection that `context add` opened.
    let connections = laptop.connections();
    laptop.cli("diagnose").done();
    assert_eq!((laptop.logins(), laptop.connections()), (vec!["ams-1".to_owned()], connections));

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    laptop.alias(&format!("Host dead\nPort {}\nConnectTimeout 1", silent.local_addr().unwrap().port()));
    let output = laptop.cli("--context dead,bare,ams-1 diagnose");
    let warnings = output.json["warnings"].to_string();
    output.done();
    assert!(warnings.contains("could not reach dead") && warnings.contains("no-postroad-here"), "{warnings}");
    silent.set_nonblocking(true).unwrap();
    assert_eq!((silent.incoming().map_while(Result::ok).count(), laptop.logins().len()), (1, 2));

    let tokens = |context: &str| {
        laptop.cli(&format!("--context {context} token list")).done()["tokens"].as_array().unwrap().len()
    };
    let before = tokens("cut,ams-1");
    assert_eq!(laptop.logins(), ["cut", "ams-1"]);
    let error = laptop.cli("--context cut,ams-1 token create --role node").failed(4, "NOT_REACHABLE");
    assert!(error.contains("may have succeeded"), "{error}");
    assert_eq!((laptop.logins(), tokens("harbour")), (vec!["cut".to_owned()], before + 1));
    // The first host is not a control node and has not created a token.
    laptop.cli("--context fra-1,ams-1 token create --role node").done();
    assert_eq!(tokens("harbour"), before + 2);

    hosts.signal(0, Signal::TERM);
    let output = Laptop::run(laptop.command("status")).text;
    assert!(output.contains("As seen from fra-1") && output.contains("warning: ams-1: no node is running"), "{output}");
    let error = laptop.cli("--node ams-1 node reload").failed(4, "NOT_REACHABLE");
    assert!(error.contains("ams-1: no node is running here") && error.contains("(on ams-1)"), "{error}");
    hosts.signal(1, Signal::TERM);
    let error = laptop.cli("workload logs app").failed(4, "NOT_REACHABLE");
    assert!(error.contains("ams-1: no node is running") && error.contains("fra-1: no node is running"), "{error}");
}

#[test]
fn host_command_runs_on_selected_host() {
    let Some((mut hosts, laptop)) = cluster() else { return };
    let workers = [hosts.worker(0), hosts.worker(1)];
    assert_eq!(laptop.cli("--node fra-1 node reload").done()["outcome"], "done");
    assert_eq!((hosts.worker(0) == workers[0], hosts.worker(1) == workers[1]), (true, false));
    let settings = laptop.cli("config show --node=fra-1").done().to_string();
    assert!(settings.contains("data-1") && !settings.contains("data-0"), "{settings}");
    let token = laptop.cli("--node fra-1 console --make-token ann").done();
    assert!(token["file"].as_str().unwrap().contains("data-1"), "{token}");
    laptop.cli("--node ams-1 control recover --lost fra-1").failed(3, "NOT_CONFIRMED");
    let mut terminal = Terminal::start(laptop.command("--node ams-1 control recover --lost fra-1"));
    terminal.shows("On ams-1, changes that only fra-1 had will be lost, and those nodes can never rejoin");
    terminal.types("yes\n");
    terminal.shows("data-0");
    assert!(!terminal.child.wait().unwrap().success(), "the command should fail while the node is running");
    laptop.cli("--context ssh://forced --node forced config show").failed(3, "HOST_FORCES_COMMAND");

    // The token and the authority are read on the laptop.
    let token = laptop.cli("token create --role control").done();
    fs::write(laptop.path("token"), token["token"].as_str().unwrap()).unwrap();
    let seed = hosts.address(0);
    let fingerprint = token["fingerprint"].as_str().unwrap();
    let flags =
        format!("--seed {seed} --fingerprint {fingerprint} --token-file token --advertise {}", hosts.address(2));
    laptop.cli(&format!("--context ssh://par-1 --node par-1 join --name par-1 {flags}")).done();
    hosts.start(2);
    laptop.cli("context add harbour par-1").done();
    for file in ["authority", "passphrase"] {
        fs::rename(hosts.path(file), laptop.path(file)).unwrap();
    }
    let output =
        Laptop::run(laptop.command("control promote par-1 --authority authority --passphrase-file passphrase"));
    assert!(
        output.text.contains("par-1 is now a certified voter") && !output.text.contains("remove the"),
        "{}",
        output.text
    );
    assert_eq!(laptop.cli("--node fra-1 leave --yes").done()["node"], "fra-1");
    assert!(!laptop.path("data").exists());
}

#[test]
fn remote_commands_use_local_files_terminal_and_browser() {
    let Some((hosts, laptop)) = cluster() else { return };
    let _cluster = Processes(hosts);
    fs::write(laptop.path("value"), "hush").unwrap();
    laptop.cli("secret set key --file value").done();
    let audit = laptop.cli("audit").done()["lines"].to_string();
    assert!(audit.contains("\"kim@") && audit.contains("ams-1 over ssh for POST /api/secrets/key"), "{audit}");
    laptop.cli("backup harbour.backup --passphrase-file value").done();
    assert_eq!(laptop.cli("restore harbour.backup --check --passphrase-file value").done()["cluster"], "harbour");
    assert!(laptop.cli("update plan release.tar.gz").done().to_string().contains(LATER));
    laptop.cli("--node fra-1 diagnose --bundle bundle.json").done();
    let bundle: Value = serde_json::from_slice(&fs::read(laptop.path("bundle.json")).unwrap()).unwrap();
    assert!(bundle["configuration"]["node.data"].as_str().unwrap().contains("data-1"), "{}", bundle["configuration"]);

    let user = if geteuid().is_root() { 65_534 } else { geteuid().as_raw() };
    let flags = format!("--on fra-1 --mode available --prove-after 1 --user {user} --workdir / --secret-env KEY=key");
    laptop.cli(&format!("workload add app --run '/bin/sh -c \"echo began; exec sleep 600\"' {flags}")).done();
    // A deploy only needs the API, so it works even if the host ignores the requested ssh command.
    for line in ["wait app", "set app --env COLOUR=red", "wait app", "rollback app", "show app"] {
        laptop.cli(&format!("--context ssh://forced workload {line}")).done();
    }
    eventually("the workload has log output", || {
        laptop.cli("--context ssh://forced workload logs app").text.contains("began")
    });

    let mut cat = laptop.command("workload exec app -i -- cat");
    let mut cat = cat.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let bytes = (0..=255).cycle().take(300_000).collect::<Vec<u8>>();
    let mut stdin = cat.stdin.take().unwrap();
    let sent = bytes.clone();
    let writer = std::thread::spawn(move || stdin.write_all(&sent).unwrap());
    assert!(cat.wait_with_output().unwrap().stdout == bytes);
    writer.join().unwrap();
    let mut terminal =
        Terminal::start(laptop.command("workload exec app -it -- sh -c 'stty size; read a; echo $a$KEY; exit 7'"));
    terminal.shows("31 97");
    terminal.types("so \n");
    terminal.shows("sohush");
    assert_eq!(terminal.child.wait().unwrap().code(), Some(7));

    let mut mcp = laptop.command("--context ssh://forced workload mcp");
    let mut mcp = mcp.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": { "name": "list_workloads", "arguments": {} } });
    laptop.logins();
    writeln!(mcp.stdin.take().unwrap(), "{call}").unwrap();
    let response = String::from_utf8(mcp.wait_with_output().unwrap().stdout).unwrap();
    assert!(response.contains("fra-1") && laptop.logins() == ["forced"], "{response}");

    laptop.cli("--context ssh://forced console --web").failed(3, "HOST_FORCES_COMMAND");
    web::the_browser_is_redirected_once(&laptop);
    web::its_key_operates_as_the_user(&laptop);
    web::a_context_on_this_machine_operates(&laptop);
}
