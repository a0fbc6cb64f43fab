//! Runs this release's commands against nodes of earlier releases, and their commands against nodes of this release.

mod workloads;

use std::{env, fs, path::Path};

use postroad_test_support::{
    skip::skip,
    tour::{
        Program, Tour,
        http::Recorded,
        script::{self, Step},
    },
};

/// The first release's commands that read a field whose meaning has since changed: `health`, and a recording's `noun`.
const LOST: [&str; 3] = ["status", "diagnose", "actor node/control --save {dir}/recording.json"];

/// The `postroad-COMMIT` binaries in the directory `POSTROAD_RELEASES`, each with its commit.
fn releases() -> Vec<(String, Program)> {
    let Some(directory) = env::var_os("POSTROAD_RELEASES") else {
        skip("POSTROAD_RELEASES does not point to a directory with earlier releases");
        return Vec::new();
    };
    let parse_release = |path: &Path| {
        let commit = path.file_name()?.to_str()?.strip_prefix("postroad-")?;
        Some((commit.to_owned(), Program::at(path.to_owned())))
    };
    let releases: Vec<_> =
        fs::read_dir(&directory).unwrap().filter_map(|file| parse_release(&file.unwrap().path())).collect();
    assert!(!releases.is_empty(), "{} has no postroad-COMMIT", directory.display());
    releases
}

#[test]
fn current_cli_works_against_older_nodes() {
    for (commit, earlier) in releases() {
        println!("nodes of {commit}");
        let mut tour = Tour::new(earlier.clone(), Program::own());
        tour.take_all("build");
        let mut lines = Vec::new();
        // The first release also gets the steps of the second, which it must reject.
        let is_tried = |step: &Step| !step.is_lost_in_second && step.first_release <= earlier.release.max(2);
        for step in script::section("read").into_iter().filter(is_tried) {
            let line = tour.fill(&step.line);
            let is_unsupported = step.first_release > earlier.release;
            let is_for_api =
                !["metrics", "webhook", "GET", "balancer status"].iter().any(|word| line.starts_with(word));
            if is_unsupported && (!is_for_api || line.contains('{')) {
                continue;
            }
            let outcome = if is_unsupported { tour.attempt(&step) } else { tour.take(&step) };
            let error = outcome.json["error"]["code"].as_str().map(str::to_owned);
            assert_eq!(error.as_deref(), is_unsupported.then_some("NODE_TOO_OLD"), "{line}: {}", outcome.text);
            if is_for_api && !step.line.contains("{dir}") {
                let recorded = Recorded { line, exit: outcome.exit, error, exchanges: outcome.exchanges };
                lines.push(serde_json::to_string(&recorded).unwrap() + "\n");
            }
        }
        tour.take_all("change");
        let file = script::path(&format!("answers/{commit}.jsonl"));
        if !file.exists() {
            let is_appending = env::var("POSTROAD_CONTRACT").is_ok_and(|wanted| wanted == "append");
            assert!(is_appending, "{} is missing: run this with POSTROAD_CONTRACT=append", file.display());
            fs::write(file, lines.concat()).unwrap();
        }
    }
}

#[test]
fn older_cli_works_against_current_nodes() {
    // The second release has workloads but no `--user`, which current nodes require of a process that runs as root.
    for (commit, earlier) in releases().into_iter().filter(|(_, earlier)| earlier.release != 2) {
        println!("commands of {commit}");
        let mut tour = Tour::new(Program::own(), earlier.clone());
        tour.take_all("build");
        for step in tour.steps("read") {
            if earlier.is_first() && LOST.contains(&step.line.as_str()) {
                assert_eq!(tour.attempt(&step).json["error"]["code"], "ANSWER_MALFORMED", "{}", step.line);
            } else {
                tour.take(&step);
            }
        }
        tour.take_all("change");
    }
}
