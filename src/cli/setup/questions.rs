//! What setup asks on a terminal. Each question has a flag for scripts.

use std::io::{self, Write as _};

use postroad_cluster::printable::some;
use postroad_host::output::errors::Failure;

use super::{
    plan::{self, Plan, Step},
    shell::say,
    wanted::{self, Roster, Seen, Wanted},
};

fn answer(question: &str) -> Result<String, Failure> {
    let mut line = String::new();
    match write!(io::stderr(), "{question} ").and_then(|()| io::stdin().read_line(&mut line)) {
        Ok(1..) => Ok(line.trim().to_owned()),
        _ => Err(Failure::refused("NOT_CONFIRMED", "the question got no answer, and nothing was changed")),
    }
}

fn is_yes(text: &str) -> Result<bool, Failure> {
    match text.to_lowercase().as_str() {
        "" | "y" | "yes" => Ok(true),
        "n" | "no" => Ok(false),
        _ => Err(Failure::usage("Answer yes or no")),
    }
}

/// Asks until an answer gives a plan.
fn settle(
    question: &str,
    wanted: &mut Wanted,
    replan: &dyn Fn(&Wanted) -> Result<Plan, Failure>,
    take: impl Fn(&str, &mut Wanted) -> Result<(), Failure>,
) -> Result<(), Failure> {
    loop {
        let text = answer(question)?;
        let mut tried = wanted.clone();
        match take(&text, &mut tried).and_then(|()| replan(&tried)) {
            Ok(_) => {
                *wanted = tried;
                return Ok(());
            }
            Err(failure) => {
                say(&[Some(failure.message), failure.hint].into_iter().flatten().collect::<Vec<_>>().join(". "));
            }
        }
    }
}

/// Asks for what no flag has said and no host has already.
pub(super) fn ask(wanted: &mut Wanted, seen: &[Seen], roster: Option<&Roster>) -> Result<(), Failure> {
    let replan = |wanted: &Wanted| plan::plan(wanted, seen, roster);
    let first = replan(wanted)?;
    let names = |is_meant: &dyn Fn(&Step) -> bool| -> Vec<&str> {
        first.hosts.iter().filter(|host| host.steps.iter().any(is_meant)).map(|host| host.name.as_str()).collect()
    };
    let unplaced =
        names(&|step| matches!(step, Step::Configure(edits) if edits.iter().any(|edit| edit.key == "domain.power")));
    if wanted.sites.is_empty() && !unplaced.is_empty() && first.hosts.len() + first.enrolled().count() > 1 {
        say("\nHosts of one site share power or an uplink, so they may fail together.");
        let mut sites: Vec<&str> = first.enrolled().filter_map(|node| Some(node.site.as_ref()?.as_str())).collect();
        sites.sort_unstable();
        sites.dedup();
        let example = format!("{}={}", sites.first().unwrap_or(&"west"), unplaced[..unplaced.len().min(2)].join(","));
        if !sites.is_empty() {
            say(&format!("The cluster has the sites {}.", some(sites)));
        }
        say(&format!("Name the shared sites of {}, as in {example}, with spaces between them.", some(&unplaced)));
        settle("Shared sites [none]:", wanted, &replan, |text, wanted| {
            for word in text.replace(", ", ",").split_whitespace().filter(|word| *word != "none") {
                wanted.sites.extend(wanted::site(word).map_err(Failure::usage)?.0);
            }
            Ok(())
        })?;
    }
    let lacking = names(&|step| matches!(step, Step::Docker(_)));
    if !lacking.is_empty() {
        let question = format!("\nSet up Docker and Compose from the distribution on {}? [yes]:", some(lacking));
        settle(&question, wanted, &replan, |text, wanted| {
            wanted.installs_docker = is_yes(text)?;
            Ok(())
        })?;
    }
    let lacking = names(&|step| *step == Step::Restic);
    if !lacking.is_empty() {
        let question = format!("\nInstall restic, which backups need, on {}? [yes]:", some(lacking));
        settle(&question, wanted, &replan, |text, wanted| {
            wanted.installs_restic = is_yes(text)?;
            Ok(())
        })?;
    }
    Ok(())
}
