//! Tests that releases have distinct versions.

use std::process::Command;

use postroad_test_support::releases::Release;

/// The numbers in the output of `--version`.
fn version(release: Release) -> Vec<u32> {
    let output = Command::new(release.program()).arg("--version").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let numbers = text.trim().strip_prefix("postroad ").unwrap().split('+').next().unwrap();
    numbers.split('.').map(|number| number.parse().unwrap()).collect()
}

#[test]
fn version_is_bumped_and_is_first_in_changelog() {
    assert!(version(Release::This) > version(Release::PREVIOUS));
    let newest = include_str!("../../CHANGELOG.md").lines().find_map(|line| line.strip_prefix("## "));
    assert_eq!(newest, Some(env!("CARGO_PKG_VERSION")));
}
