//! Generates `docs/reference/errors.md` from the `Refusal` codes and from `codes.txt`, which explains all other codes.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::refusal::Code;
use postroad_test_support::codes;

use super::page::{Page, prose, read, root, sources, without_requirements};

const LIST: &str = "tests/checks/docs/codes.txt";

/// The section that also lists the `Refusal` codes.
const ERRORS: &str = "Errors";

/// The section that lists the codes of the `postroad_problem` metric.
const PROBLEMS: &str = "Problems";

/// False positives of the search for codes.
const NO_CODES: [&str; 1] = ["CARGO_PKG_VERSION"];

/// Codes of one kind.
#[derive(Default)]
struct Section {
    title: String,
    introduction: String,
    /// Each code with its exit status or severity, if it has one, and its meaning.
    codes: BTreeMap<String, (String, String)>,
}

fn listed() -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    for line in read(LIST).lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(title) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            sections.push(Section { title: title.to_owned(), ..Section::default() });
            continue;
        }
        let section = sections.last_mut().expect("the list should start with a section");
        match line.split('|').map(str::trim).collect::<Vec<_>>()[..] {
            [text] => section.introduction.extend([text, " "]),
            [code, class, meaning] => {
                let earlier = section.codes.insert(code.to_owned(), (class.to_owned(), meaning.to_owned()));
                assert!(
                    earlier.is_none() && meaning.ends_with('.'),
                    "{LIST}: {code} is duplicated or has no description"
                );
            }
            _ => panic!("{LIST}: write CODE | CLASS | MEANING, not {line}"),
        }
    }
    sections
}

/// The problem codes that `status` and `diagnose` report.
pub(super) fn problem_codes() -> BTreeSet<String> {
    listed()
        .into_iter()
        .filter(|section| section.title == PROBLEMS)
        .flat_map(|section| section.codes.into_keys())
        .collect()
}

/// The doc comment of a `Refusal` code.
fn meaning(code: Code, lines: &[&str]) -> String {
    let at = lines
        .iter()
        .position(|line| line.starts_with(&format!("{code}: ")))
        .expect("every code should be defined in this file");
    let mut comment: Vec<&str> = lines[..at].iter().rev().map_while(|line| line.strip_prefix("/// ")).collect();
    assert!(!comment.is_empty(), "{code} has no doc comment");
    comment.reverse();
    prose(&without_requirements(&comment.join(" ")))
}

#[test]
fn error_reference_is_up_to_date() {
    let mut sections = listed();
    let definition = read("cluster/src/refusal/code.rs");
    let lines: Vec<&str> = definition.lines().map(str::trim).collect();
    let errors =
        sections.iter_mut().find(|section| section.title == ERRORS).expect("the list should have an Errors section");
    for code in Code::ALL {
        let row = (code.kind().exit_status().to_string(), meaning(*code, &lines));
        assert!(errors.codes.insert(code.to_string(), row).is_none(), "{LIST}: {code} already has a doc comment");
    }
    let mut page = Page::new("Error and problem codes", "the codes and their descriptions in the source code");
    page.paragraph(
        "Codes are stable across releases, but messages can change, so scripts should match on the code. The message \
         describes the cause, and the hint that follows it suggests what to do next.",
    );
    page.contents(sections.iter().map(|section| section.title.as_str()));
    for Section { title, introduction, codes } in sections {
        page.heading(2, &title);
        page.paragraph(&introduction);
        let class = if title == PROBLEMS { "Severity" } else { "Exit status" };
        let rows = codes.into_iter().map(|(code, (class, meaning))| [format!("`{code}`"), class, meaning]);
        page.table(["Code", class, "Meaning"], rows);
    }
    page.hold("errors.md");
}

#[test]
fn every_error_code_in_the_source_is_documented() {
    let sections = listed();
    let mut bad = BTreeSet::new();
    for (code, kind) in codes::literals(root()) {
        let is_refusal = Code::ALL.iter().any(|known| known.as_str() == code);
        if is_refusal || code.starts_with("POSTROAD_") || NO_CODES.contains(&code.as_str()) {
            continue;
        }
        let exit = kind.map(|kind| kind.exit_status().to_string());
        let fits = |section: &Section| {
            let class = section.codes.get(&code).map(|(class, _)| class);
            class.is_some_and(|class| exit.as_ref().is_none_or(|exit| section.title == ERRORS && class == exit))
        };
        if !sections.iter().any(fits) {
            bad.insert(format!("{code} | {}", exit.unwrap_or_default()));
        }
    }
    let advice = "An uppercase string that is not a code belongs under [no codes] in tests/contract/outside.txt";
    assert!(bad.is_empty(), "{LIST} omits these codes, or has a different exit status: {bad:#?}\n{advice}");
}

#[test]
fn every_documented_code_is_used_with_its_severity() {
    let code = codes::product(sources()).concat();
    let quoted: BTreeSet<&str> = code.split('"').collect();
    let mut bad = Vec::new();
    for section in listed() {
        let unused = section.codes.keys().filter(|name| !quoted.contains(name.as_str()));
        bad.extend(unused.map(|name| format!("{name} is not in the sources")));
    }
    let problems = listed()
        .into_iter()
        .find(|section| section.title == PROBLEMS)
        .expect("the list should have a Problems section");
    for (variant, severity) in [("Ok", "ok"), ("AtRisk", "at risk"), ("Degraded", "degraded"), ("Failing", "failing")] {
        let before = format!("Severity::{variant}, \"");
        let named = code.split(&before).skip(1).filter_map(|rest| rest.split('"').next());
        for name in named.filter(|name| name.contains('_') && !name.contains(char::is_lowercase)) {
            if !problems.codes.get(name).is_some_and(|(class, _)| class.contains(severity)) {
                bad.push(format!("{name} is a problem with the severity {severity}"));
            }
        }
    }
    assert!(bad.is_empty(), "{LIST} differs from the sources:\n{}", bad.join("\n"));
}
