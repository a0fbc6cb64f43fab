//! The interactive prompts of setup. Each prompt has an equivalent flag for scripts.

use std::io::{self, Write as _};

use postroad_cluster::printable::some;
use postroad_host::output::errors::Failure;

use super::{
    inputs::{self, DesiredCluster, InspectedHost, Roster},
    plan::{self, Plan, Step},
    shell::print_progress,
};

fn read_answer(question: &str) -> Result<String, Failure> {
    let mut line = String::new();
    match write!(io::stderr(), "{question} ").and_then(|()| io::stdin().read_line(&mut line)) {
        Ok(1..) => Ok(line.trim().to_owned()),
        _ => Err(Failure::refused("NOT_CONFIRMED", "the prompt was not answered; nothing was changed")),
    }
}

fn is_yes(text: &str) -> Result<bool, Failure> {
    match text.to_lowercase().as_str() {
        "" | "y" | "yes" => Ok(true),
        "n" | "no" => Ok(false),
        _ => Err(Failure::usage("Answer yes or no")),
    }
}

/// Repeats the prompt until the answer results in a valid plan.
fn prompt_until_valid(
    question: &str,
    desired: &mut DesiredCluster,
    replan: &dyn Fn(&DesiredCluster) -> Result<Plan, Failure>,
    take: impl Fn(&str, &mut DesiredCluster) -> Result<(), Failure>,
) -> Result<(), Failure> {
    loop {
        let text = read_answer(question)?;
        let mut tried = desired.clone();
        match take(&text, &mut tried).and_then(|()| replan(&tried)) {
            Ok(_) => {
                *desired = tried;
                return Ok(());
            }
            Err(failure) => {
                print_progress(
                    &[Some(failure.message), failure.hint].into_iter().flatten().collect::<Vec<_>>().join(". "),
                );
            }
        }
    }
}

/// Prompts for the settings that neither a flag nor a host's existing state provides.
pub(super) fn prompt_for_settings(
    desired: &mut DesiredCluster,
    inspected: &[InspectedHost],
    roster: Option<&Roster>,
) -> Result<(), Failure> {
    let replan = |desired: &DesiredCluster| plan::plan(desired, inspected, roster);
    let first = replan(desired)?;
    let names = |is_meant: &dyn Fn(&Step) -> bool| -> Vec<&str> {
        first.hosts.iter().filter(|host| host.steps.iter().any(is_meant)).map(|host| host.name.as_str()).collect()
    };
    let unplaced =
        names(&|step| matches!(step, Step::Configure(edits) if edits.iter().any(|edit| edit.key == "domain.power")));
    if desired.sites.is_empty() && !unplaced.is_empty() && first.hosts.len() + first.enrolled().count() > 1 {
        print_progress("\nHosts at the same site share power or an uplink, so they can fail together.");
        let mut sites: Vec<&str> = first.enrolled().filter_map(|node| Some(node.site.as_ref()?.as_str())).collect();
        sites.sort_unstable();
        sites.dedup();
        let example = format!("{}={}", sites.first().unwrap_or(&"west"), unplaced[..unplaced.len().min(2)].join(","));
        if !sites.is_empty() {
            print_progress(&format!("Existing sites: {}.", some(sites)));
        }
        print_progress(&format!(
            "If any of {} share a site, list the sites separated by spaces, as in {example}.",
            some(&unplaced)
        ));
        prompt_until_valid("Shared sites [none]:", desired, &replan, |text, desired| {
            for word in text.replace(", ", ",").split_whitespace().filter(|word| *word != "none") {
                desired.sites.extend(inputs::site(word).map_err(|error| Failure::usage(error.to_string()))?.0);
            }
            Ok(())
        })?;
    }
    let missing = names(&|step| matches!(step, Step::Docker(_)));
    if !missing.is_empty() {
        let question =
            format!("\nInstall Docker and Compose from the distribution's packages on {}? [yes]:", some(missing));
        prompt_until_valid(&question, desired, &replan, |text, desired| {
            desired.installs_docker = is_yes(text)?;
            Ok(())
        })?;
    }
    let missing = names(&|step| *step == Step::Restic);
    if !missing.is_empty() {
        let question = format!("\nInstall restic (needed for backups) on {}? [yes]:", some(missing));
        prompt_until_valid(&question, desired, &replan, |text, desired| {
            desired.installs_restic = is_yes(text)?;
            Ok(())
        })?;
    }
    Ok(())
}
