//! The open problems of a workload, for the text output of `workload show`.

use postroad_admin::console::grid::workload::is_about;
use postroad_api::{
    Failure, endpoint,
    status::{problem::Problem, workload::WorkloadState},
    types::Workload,
};
use postroad_cluster::printable::printable;

use crate::cli::{Context, status::unreachable_voters};

/// A label and its text.
pub(in crate::cli::workload) type Line = (&'static str, String);

/// Returns each problem with its hint. An error only adds a line, because the rest of the output is still useful.
pub(in crate::cli::workload) fn fetch(context: &Context, workload: &Workload) -> Vec<Line> {
    try_fetch(context, workload).unwrap_or_else(|failure| {
        vec![("note", format!("could not check for open problems: {}", printable(&failure.message)))]
    })
}

fn try_fetch(context: &Context, workload: &Workload) -> Result<Vec<Line>, Failure> {
    let (status, response) = context.call(endpoint::STATUS_SHOW.request())?;
    let mut lines: Vec<Line> = Vec::new();
    if let Some(shown) = &workload.status
        && shown.state == WorkloadState::Unknown
        && !shown.voters.is_empty()
    {
        let warning = unreachable_voters(shown, &status)
            .unwrap_or_else(|| "it stops if the relays that vote on its lease have lost quorum too".to_owned());
        lines.push(("note", printable(&warning).into_owned()));
    }
    // Only control nodes know the problems of the whole cluster. A warning means that none of them responded.
    let problems = if status.control.is_none() && response.warnings.is_empty() {
        context.call(endpoint::OVERVIEW_PAGE.request())?.0.problems
    } else {
        status.problems
    };
    let name = workload.name.as_str();
    let is_unknown = workload.status.as_ref().is_some_and(|shown| shown.state == WorkloadState::Unknown);
    // Without a leader, the workload has no problems of its own.
    let is_shown = |problem: &&Problem| is_about(problem, name) || (is_unknown && problem.code == "CONTROL_NO_LEADER");
    for problem in problems.iter().filter(is_shown) {
        let message = format!("{} ({})", problem.message, problem.code);
        lines.push(("problem", context.style.warning(printable(&message).into_owned())));
        lines.extend(without_self_reference(&problem.hint, name).map(|hint| ("next", printable(hint).into_owned())));
    }
    Ok(lines)
}

/// Omits a hint's last sentence if it recommends the command that the user has just run.
fn without_self_reference<'a>(hint: &'a str, workload: &str) -> Option<&'a str> {
    if hint.ends_with(&format!("postroad workload show {workload}")) {
        hint.rsplit_once(". ").map(|(advice, _)| advice)
    } else {
        Some(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_do_not_recommend_the_current_command() {
        for (hint, expected) in [
            ("See why: postroad workload show api", None),
            ("Start fra. To see all hosts: postroad workload show api", Some("Start fra")),
            ("See why: postroad workload show api-2", Some("See why: postroad workload show api-2")),
            ("Check the output: postroad workload logs api", Some("Check the output: postroad workload logs api")),
        ] {
            assert_eq!(without_self_reference(hint, "api"), expected);
        }
    }
}
