//! Checks what the README's commands build and run. Each library is built once, installed binaries contain no injected
//! defects, and only a subset of the tests runs.

use std::{collections::BTreeSet, fs, io::Write as _, path::Path, process::Command};

use toml_edit::DocumentMut;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// The crates of a build, each with its features.
fn crates(selection: &[&str]) -> BTreeSet<String> {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command.args(["tree", "--frozen", "--prefix", "none", "--format", "{p} with [{f}]"]).args(selection);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let listed = String::from_utf8(output.stdout).unwrap();
    let lines = listed.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_do_not_recompile_the_demos_dependencies() {
    let demo_crates = crates(&["--edges", "normal,build"]);
    let test_crates = crates(&["--edges", "normal,build,dev", "--workspace"]);
    assert!(demo_crates.iter().any(|line| line.starts_with("tokio v")), "{demo_crates:?}");
    let changed: Vec<&String> = demo_crates.difference(&test_crates).collect();
    assert!(
        changed.is_empty(),
        "the tests enable extra features of these crates; enable them in all builds: {changed:#?}"
    );
}

// `tests/release/package.rs` inspects the packaged binaries themselves.
#[test]
fn planted_defects_are_disabled_in_release_builds() {
    let all = crates(&["--edges", "normal,build,dev", "--workspace"]);
    let core = all.iter().find(|line| line.starts_with("postroad-core v")).unwrap();
    assert!(core.ends_with(" with []"), "{core}");

    let manifest: DocumentMut = read("Cargo.toml").parse().unwrap();
    for profile in ["release", "dist"] {
        let settings = &manifest["profile"][profile];
        assert!(settings.get("debug-assertions").is_none(), "{profile}");
        let core_settings = settings.get("package").and_then(|packages| packages.get("postroad-core"));
        assert!(core_settings.and_then(|core| core.get("debug-assertions")).is_none(), "{profile}");
    }
}

/// The top-level modules and tests of a test binary.
fn top_level_names(source: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut previous = "";
    for line in source.lines() {
        if let Some(module) = line.strip_prefix("mod ") {
            names.push(module.trim_end_matches(';'));
        } else if previous == "#[test]" {
            names.push(line.trim_start_matches("fn ").trim_end_matches("() {"));
        }
        previous = line;
    }
    names.sort_unstable();
    names
}

#[test]
fn every_test_skipped_by_cargo_is_in_exactly_one_ci_area() {
    let areas = read(".ci/areas");
    let rows = areas.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let rows: Vec<Vec<&str>> = rows.map(|line| line.split_whitespace().collect()).collect();
    let script = read(".ci/release.sh");
    let lists = script.lines().filter(|line| line.starts_with("areas=(") || line.starts_with("checks=("));
    let parts: Vec<&str> = lists.flat_map(|line| line.split(['(', ' ', ')'])).collect();
    for row in &rows {
        assert!(parts.contains(&row[0]), ".ci/release.sh has no part {}", row[0]);
    }

    let mut left_out = Vec::new();
    for directory in [".", "simulations"] {
        let manifest: DocumentMut = read(&format!("{directory}/Cargo.toml")).parse().unwrap();
        for target in manifest["test"].as_array_of_tables().unwrap() {
            let name = target["name"].as_str().unwrap();
            left_out.push(name.to_owned());
            // CI runs this whole test binary directly.
            if name == "alone" {
                continue;
            }
            assert!(script.contains(&format!("run_area_tests {name}")), ".ci/release.sh does not run {name}");
            let source = read(&format!("{directory}/{}", target["path"].as_str().unwrap()));
            let mut listed: Vec<&str> =
                rows.iter().filter(|row| row[1] == name).flat_map(|row| &row[2..]).copied().collect();
            listed.sort_unstable();
            assert_eq!(listed, top_level_names(&source), "list each module of {name} once in .ci/areas");
        }
    }
    // The test harness hides the `eprintln!` output of a passing test, so write to stderr directly.
    let advice = format!(
        "\nnote: plain `cargo test` leaves out the slow tests ({}).\n      \
         `.ci/run` and `.ci/run release` run them; see docs/development.md.\n",
        left_out.join(", ")
    );
    std::io::stderr().write_all(advice.as_bytes()).unwrap();
}
