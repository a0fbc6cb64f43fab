//! What the README's commands build and run: every library once, no planted defect in what is installed, and a part of the tests.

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
fn the_tests_compile_no_library_of_the_demo_again() {
    let of_demo = crates(&["--edges", "normal,build"]);
    let of_tests = crates(&["--edges", "normal,build,dev", "--workspace"]);
    assert!(of_demo.iter().any(|line| line.starts_with("tokio v")), "{of_demo:?}");
    let changed: Vec<&String> = of_demo.difference(&of_tests).collect();
    assert!(changed.is_empty(), "the tests add features to these, so ask for those everywhere: {changed:#?}");
}

// `tests/release/package.rs` looks into the packaged programs themselves.
#[test]
fn nothing_turns_planted_defects_on_in_a_release_build() {
    let all = crates(&["--edges", "normal,build,dev", "--workspace"]);
    let core = all.iter().find(|line| line.starts_with("postroad-core v")).unwrap();
    assert!(core.ends_with(" with []"), "{core}");

    let manifest: DocumentMut = read("Cargo.toml").parse().unwrap();
    for profile in ["release", "dist"] {
        let settings = &manifest["profile"][profile];
        assert!(settings.get("debug-assertions").is_none(), "{profile}");
        let of_core = settings.get("package").and_then(|packages| packages.get("postroad-core"));
        assert!(of_core.and_then(|core| core.get("debug-assertions")).is_none(), "{profile}");
    }
}

#[test]
fn the_gate_runs_the_tests_that_cargo_leaves_out() {
    let gate = read(".ci/run");
    // A run with a variable before it repeats only a part of its tests.
    let runs: Vec<&str> = gate.lines().filter(|line| line.trim_start().starts_with("run_tests ")).collect();
    let words: Vec<&str> = runs.iter().flat_map(|line| line.split(' ')).collect();
    let mut left_out = Vec::new();
    for path in ["Cargo.toml", "simulations/Cargo.toml"] {
        let manifest: DocumentMut = read(path).parse().unwrap();
        for target in manifest["test"].as_array_of_tables().unwrap() {
            let name = target["name"].as_str().unwrap();
            assert!(words.windows(2).any(|pair| pair == ["--test", name]), ".ci/run does not run the tests {name}");
            left_out.push(name.to_owned());
        }
    }
    // The harness hides what a passing test prints with `eprintln!`.
    let advice = format!(
        "\nnote: plain `cargo test` leaves out the slow tests ({}).\n      \
         `.ci/run` and `.ci/run release` run them; see docs/development.md.\n",
        left_out.join(", ")
    );
    std::io::stderr().write_all(advice.as_bytes()).unwrap();
}
