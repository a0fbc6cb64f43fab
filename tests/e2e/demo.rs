//! The demo leaves nothing behind, regardless of how it exits. `tests/alone.rs` runs all of its steps.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use postroad_test_support::demo::{assert_all_gone, demo, processes};
use rustix::process::{Pid, Signal, kill_process};

/// If the system allowed the allocator to use huge pages, packets would be delayed while the kernel zeroes those pages.
fn assert_no_huge_pages(temporary: &Path) {
    let processes = processes(temporary);
    assert!(!processes.is_empty(), "no process refers to the demo's directory");
    for (place, line) in processes {
        // Kernels before 5.0 do not report it.
        let status = fs::read_to_string(place.join("status")).unwrap_or_default();
        let setting = status.lines().find(|line| line.starts_with("THP_enabled:"));
        assert!(setting.is_none_or(|setting| setting.ends_with('0')), "{line}: {setting:?}");
    }
}

/// Starts the demo and waits until its first node is the leader.
fn start_demo(temporary: &Path) -> Child {
    let mut child = demo(temporary, &[]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let progress = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut heard = Vec::new();
    for line in progress {
        heard.push(line);
        if heard.last().is_some_and(|line| line.contains("creates the cluster")) {
            assert_no_huge_pages(temporary);
            return child;
        }
    }
    let output = child.wait_with_output().unwrap();
    panic!("the demo exited early: {heard:?} {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn ctrl_c_cleans_up_everything() {
    let temporary = tempfile::tempdir().unwrap();
    let child = start_demo(temporary.path());
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("interrupted by Ctrl-C"), "{printed}");
    assert!(processes(temporary.path()).is_empty(), "left: {:?}", processes(temporary.path()));
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0, "the demo left its directory behind");
}

#[test]
fn killed_demo_leaves_no_processes() {
    let temporary = tempfile::tempdir().unwrap();
    let mut child = start_demo(temporary.path());
    child.kill().unwrap();
    child.wait().unwrap();
    assert_all_gone(temporary.path());
}

#[test]
fn demo_reports_long_stall_continues_and_fails_at_end() {
    let temporary = tempfile::tempdir().unwrap();
    let steps = ["--once", "--deaths", "1", "--drains", "0", "--reloads", "0", "--blocks", "0", "--takeovers", "0"];
    let mut child = demo(temporary.path(), &steps).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(progress.any(|line| line.contains("is killed")), "the demo did not kill a relay");
    kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
    thread::sleep(Duration::from_secs(6));
    kill_process(Pid::from_child(&child), Signal::CONT).unwrap();

    let rest = progress.collect::<Vec<_>>().join("\n");
    let output = child.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(rest.contains("that stall exceeded the limit") && rest.contains("All steps took"), "{rest}\n{errors}");
    assert_eq!(output.status.code(), Some(1));
    assert!(errors.contains("a flow stalled for"), "{errors}");
    assert_all_gone(temporary.path());
}
