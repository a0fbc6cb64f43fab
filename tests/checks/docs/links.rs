//! Checks that links between pages resolve, that every page is reachable from the README, and that repository paths
//! exist.

use std::{collections::BTreeSet, fs, path::Path};

use super::{
    markdown::{Document, manual},
    page::{read, root},
};

/// A code span with one of these prefixes is a path in the repository.
const DIRECTORIES: [&str; 7] = [".ci/", "actors/", "cluster/", "docs/", "simulations/", "src/", "tests/"];

/// Paths that the developer guides tell the reader to create, for an example capability.
const FUTURE: [&str; 1] = ["/queue"];

/// The file and anchor that a link on `page` points to, or `None` for an external link.
fn resolve<'a>(page: &str, target: &'a str) -> Option<(String, &'a str)> {
    if target.contains("://") || target.starts_with("mailto:") {
        return None;
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let mut parts: Vec<&str> = page.split('/').collect();
    if !file.is_empty() {
        parts.pop();
    }
    for part in file.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    Some((parts.join("/"), anchor))
}

fn broken(page: &str, target: &str) -> Option<&'static str> {
    let (file, anchor) = resolve(page, target)?;
    if file.starts_with("..") || !root().join(&file).exists() {
        return Some("there is no such file");
    }
    let is_found = anchor.is_empty() || Document::parse(&file, &read(&file)).anchors.contains(anchor);
    (!is_found).then_some("the page has no such heading")
}

/// Whether a path exists under `directory`. `{a,b}` requires each alternative, and `*` or uppercase matches any name.
fn exists(directory: &Path, path: &str) -> bool {
    if let Some((before, (choices, after))) =
        path.split_once('{').and_then(|(a, rest)| Some((a, rest.split_once('}')?)))
    {
        return choices.split(',').all(|choice| exists(directory, &format!("{before}{choice}{after}")));
    }
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    if first.is_empty() || directory.join(first).exists() {
        return rest.is_empty() || exists(&directory.join(first), rest);
    }
    let stem = first.split('.').next().unwrap_or_default();
    let is_placeholder = !stem.is_empty() && stem.bytes().all(|byte| byte.is_ascii_uppercase());
    let Some((start, end)) = first.split_once('*').or(is_placeholder.then_some(("", &first[stem.len()..]))) else {
        return false;
    };
    fs::read_dir(directory).into_iter().flatten().flatten().any(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.starts_with(start) && name.ends_with(end.trim_start_matches('*')) && exists(&entry.path(), rest)
    })
}

#[test]
fn every_link_resolves() {
    let mut checked = 0;
    let mut bad = Vec::new();
    for page in manual() {
        for (number, target) in &page.links {
            checked += 1;
            bad.extend(broken(&page.path, target).map(|why| format!("{}:{number}: {target}: {why}", page.path)));
        }
    }
    assert!(checked > 100, "only {checked} links were found");
    assert!(bad.is_empty(), "broken links:\n{}", bad.join("\n"));
}

#[test]
fn every_page_is_reachable_from_the_readme() {
    let pages = manual();
    let mut reached = BTreeSet::new();
    let mut next = vec!["README.md".to_owned()];
    while let Some(path) = next.pop() {
        if let Some(page) = pages.iter().find(|page| page.path == path).filter(|_| reached.insert(path.clone())) {
            next.extend(page.links.iter().filter_map(|(_, target)| Some(resolve(&path, target)?.0)));
        }
    }
    let lost: Vec<&str> = pages.iter().map(|page| page.path.as_str()).filter(|path| !reached.contains(*path)).collect();
    assert!(lost.is_empty(), "{lost:?} cannot be reached by links from README.md");
}

#[test]
fn every_repository_path_in_the_docs_exists() {
    let mut checked = 0;
    let mut bad = Vec::new();
    for page in manual() {
        for (number, span) in &page.spans {
            // The path may be followed by arguments, a line number or an item name.
            let path = span.split([' ', ':']).next().unwrap_or_default();
            if DIRECTORIES.iter().any(|start| path.starts_with(start)) && !FUTURE.iter().any(|part| path.contains(part))
            {
                checked += 1;
                bad.extend((!exists(root(), path)).then(|| format!("{}:{number}: {path}", page.path)));
            }
        }
    }
    assert!(checked > 20, "only {checked} paths were found");
    assert!(bad.is_empty(), "paths that do not exist:\n{}", bad.join("\n"));
}

#[test]
fn detects_broken_links_and_paths() {
    for target in ["nothing.md", "../../README.md", "monitoring.md#nothing", "#nothing"] {
        assert!(broken("docs/monitoring.md", target).is_some(), "{target}");
    }
    for target in ["../README.md", "./monitoring/alerts.yml", "#monitoring", "https://example.org/a#b"] {
        assert_eq!(broken("docs/monitoring.md", target), None, "{target}");
    }
    for (path, is_there) in [
        ("src/{cli,boot}.rs", true),
        ("src/{cli,nothing}.rs", false),
        ("cluster/*/Cargo.toml", true),
        ("src/cli/NOUN.rs", true),
        ("src/*.nothing", false),
        ("src/cli/", true),
    ] {
        assert_eq!(exists(root(), path), is_there, "{path}");
    }
}
