//! Runs the commands in `docs/getting-started.md` verbatim, in a terminal on the laptop.
//!
//! A `text` block contains lines of output from the preceding `sh` block, and `…` matches any text. A block in another
//! language that starts with `# NAME` is a project file.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use postroad_test_support::datacenter::{Datacenter, LAPTOP, shop::until_served};

/// Whether a line matches the line on the page, ignoring indentation and column widths.
fn matches_page(shown: &str, line: &str) -> bool {
    let [shown, line] = [shown, line].map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
    let mut parts = shown.split('…');
    let Some(rest) = line.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)).is_some_and(|rest| rest.ends_with(last))
}

/// Whether the output contains the page's lines in order.
fn shows(output: &str, shown: &str) -> bool {
    let mut lines = output.lines();
    shown
        .lines()
        .filter(|shown| !matches!(shown.trim(), "" | "…"))
        .all(|shown| lines.any(|line| matches_page(shown, line)))
}

/// Runs the commands. Like a reader, it repeats a read-only command until the output matches the page.
fn follow(datacenter: &Datacenter, commands: &str, shown: &str) {
    let is_read_only = commands.starts_with("curl ") || commands == "postroad status";
    let began = Instant::now();
    loop {
        let ended = datacenter.terminal(&format!("cd shop\n{commands}")).finish();
        // `status` fails once a server is off, and `poweroff` may close its own connection.
        let may_fail = commands == "postroad status" || commands.ends_with(" poweroff");
        if (ended.exit == Some(0) || may_fail) && shows(&ended.output, shown) {
            return println!("$ {commands}\n{}", ended.output);
        }
        assert!(
            is_read_only && began.elapsed() < Duration::from_mins(3),
            "{commands}: exit {:?}\n--- the page shows\n{shown}\n--- the output is\n{}\n{}",
            ended.exit,
            ended.output,
            datacenter.logs()
        );
        std::thread::sleep(Duration::from_secs(1));
    }
}

#[test]
fn tutorial_covers_deploy_rollback_and_server_loss() {
    let Some(datacenter) = Datacenter::start(3) else { return };
    follow_tutorial(&datacenter);
}

#[test]
fn tutorial_works_on_empty_debian_13_servers() {
    let Some(datacenter) = Datacenter::start_debian_13(3) else { return };
    assert!(datacenter.run("ams-1", "! command -v dockerd && cat /etc/debian_version").starts_with("13."));
    follow_tutorial(&datacenter);
}

fn follow_tutorial(datacenter: &Datacenter) {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/getting-started.md")).unwrap();
    let blocks: Vec<(&str, &str)> =
        page.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap()).collect();
    let mut done = Vec::new();
    for (index, (language, text)) in blocks.iter().enumerate().filter(|(_, (language, _))| *language != "text") {
        if *language != "sh" {
            let name = text
                .lines()
                .next()
                .and_then(|line| line.strip_prefix("# "))
                .expect("a file block should start with its name");
            datacenter.run(LAPTOP, &format!("cat >shop/{name} <<'END'\n{text}END"));
            continue;
        }
        let shown = blocks.get(index + 1).filter(|(language, _)| *language == "text").map_or("", |(_, text)| text);
        let mut commands = text.trim().to_owned();
        let step = ["workload add", "workload set", "workload rollback", "poweroff"]
            .into_iter()
            .find(|command| text.contains(command));
        // The reader powers off the server that has the replica, regardless of which server the page names.
        if step == Some("poweroff") {
            let server = datacenter.server_of("shop");
            commands = datacenter.servers().iter().fold(commands, |commands, named| commands.replace(named, server));
        }
        follow(datacenter, &commands, shown);
        if step == Some("poweroff") {
            let server = datacenter.servers().iter().find(|server| commands.contains(**server)).unwrap();
            datacenter.until(LAPTOP, &format!("! ssh -o ConnectTimeout=5 root@{server} true"), |_| true);
            datacenter
                .until_json(LAPTOP, "workload show shop", |shown| shown["status"]["copies"][0]["node"] != *server);
        }
        if let Some(step) = step {
            until_served(datacenter, None, if step == "workload set" { "version 2" } else { "version 1" });
            done.push(step);
        }
    }
    assert_eq!(done, ["workload add", "workload set", "workload rollback", "poweroff"]);
}

#[test]
fn detects_output_that_differs_from_tutorial() {
    let shown = "harbour · ok · …\n…\n  shop  running on … of 3\n";
    assert!(shows("harbour · ok · can lose 1\n\nshop     running on 1 of 3\nmore", shown));
    assert!(!shows("harbour · ok · can lose 1\nshop running on 1 of 2", shown));
    assert!(!shows("shop running on 1 of 3\nharbour · ok · can lose 1", shown));
    assert!(!matches_page("1", "12"));
}
