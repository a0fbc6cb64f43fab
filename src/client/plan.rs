//! Plans and executes changes. [`plan`] compares the desired state with the current state to produce [`Step`]s, and
//! [`carry_out`] sends them.
//!
//! Planning sends no requests, so its tests are tables of inputs and expected steps. Nothing here prints. Long-running
//! functions report their progress to a callback.
//!
//! | Phase | Modules |
//! |---|---|
//! | Read the current state | [`present`] |
//! | Merge a workload's flags and pin its images | [`draft`], [`images`], [`mounts`], [`ports`], [`jobs`], [`failover`] |
//! | Describe what a change restarts, moves or loses | [`update`], [`losses`], [`journals`], `effects`, `gaps` |
//! | Plan and execute | This module |
//! | Wait for the result | [`rollout`], [`data`], `restore`, `backups`, [`wait`], [`goal`], [`outcome`] |

#[doc(hidden)]
pub mod backups;
#[doc(hidden)]
pub mod data;
pub mod draft;
mod effects;
pub mod failover;
mod gaps;
pub mod goal;
#[doc(hidden)]
pub mod hosts;
pub mod images;
pub mod jobs;
pub mod journals;
pub mod losses;
#[doc(hidden)]
pub mod mounts;
pub mod outcome;
pub mod ports;
pub mod present;
#[doc(hidden)]
pub mod restore;
pub mod rollout;
#[doc(hidden)]
pub mod starting;
mod step;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod update;
pub mod wait;

use postroad_api::{
    Failure, segment,
    types::{BalancerAdd, BalancerSet, ServerAdd, ServerSpec, Workload, WorkloadAdd},
};
use postroad_cluster::id::Name;

use self::draft::Draft;
pub use self::{
    present::Present,
    step::{Step, carry_out},
};
use crate::options::{Given, balancer, link::LinkOptions, server};

/// The desired state of one resource.
#[derive(Clone, Copy)]
pub enum Wanted<'a> {
    /// Make a workload match its draft. The draft is sent even if nothing differs, which repeats a deployment.
    Workload(&'a Draft),
    /// Make a workload match a file. No step is needed if the workload already matches the draft.
    DeclaredWorkload(&'a Draft),
    /// Roll a workload back to this revision, or by default to the last proven revision.
    Revision(&'a Name, Option<u32>),
    /// Set these options on a server and keep the others. The server is added if it does not exist.
    Server(&'a Name, &'a Given),
    /// Remove a server.
    NoServer(&'a Name),
    /// Add a link with these options.
    NewLink(&'a Name, &'a LinkOptions),
    /// Set these options on a link, identified by name or number, and keep the others.
    Link(&'a str, &'a LinkOptions),
    /// Point a link to this address, keeping its target node.
    LinkTarget(&'a str, &'a str),
    /// Remove a link.
    NoLink(&'a str),
    /// Add a balancer with these options.
    NewBalancer(&'a Name, &'a Given),
    /// Set these options on a balancer and keep the others.
    Balancer(&'a Name, &'a Given),
    /// Remove a balancer.
    NoBalancer(&'a Name),
}

/// Computes the steps from the current state to the desired state.
///
/// # Errors
///
/// Returns a usage error if the options conflict with each other or with the current state.
pub fn plan(wanted: Wanted<'_>, present: &Present) -> Result<Vec<Step>, Failure> {
    let step = match wanted {
        Wanted::Workload(draft) => workload_step(draft.clone(), present.workload(&draft.name)),
        Wanted::DeclaredWorkload(draft) => {
            let mut draft = draft.clone();
            let before = present.workload(&draft.name);
            if let Some(before) = before {
                draft.inherit(before);
                if draft.spec == before.spec && draft.definition_base64.is_none() {
                    return Ok(Vec::new());
                }
            }
            workload_step(draft, before)
        }
        Wanted::Revision(name, revision) => Step::RollBack { name: name.clone(), revision },
        Wanted::Server(name, given) => server_step(name, given, present)?,
        Wanted::NoServer(name) => Step::RemoveServer(name.clone()),
        Wanted::NewLink(name, options) => Step::AddLink(options.clone().into_new(name)?),
        Wanted::Link(name, options) => {
            Step::ChangeLink { name: segment(name)?.to_owned(), change: options.clone().into_change() }
        }
        Wanted::LinkTarget(name, address) => {
            Step::RetargetLink { name: segment(name)?.to_owned(), address: address.to_owned() }
        }
        Wanted::NoLink(name) => Step::RemoveLink(segment(name)?.to_owned()),
        Wanted::NewBalancer(name, given) => {
            let BalancerSet { to, on, .. } = balancer::read(given)?;
            Step::AddBalancer(BalancerAdd { name: name.to_string(), to, on })
        }
        Wanted::Balancer(name, given) if given.is_empty() => {
            let hint = format!("Use {}", balancer::all_flags());
            return Err(Failure::usage(format!("no changes were specified for {name}")).hint(hint));
        }
        Wanted::Balancer(name, given) => Step::ChangeBalancer { name: name.clone(), change: balancer::read(given)? },
        Wanted::NoBalancer(name) => Step::RemoveBalancer(name.clone()),
    };
    Ok(vec![step])
}

/// Replaces the workload if it exists, and adds it otherwise.
fn workload_step(draft: Draft, present: Option<&Workload>) -> Step {
    let Draft { name, spec, definition_base64, original, .. } = draft;
    match present {
        Some(workload) => {
            Step::ReplaceWorkload { name, version: workload.changed, spec: Box::new(spec), definition_base64 }
        }
        None => Step::AddWorkload(Box::new(WorkloadAdd { name: name.to_string(), spec, definition_base64, original })),
    }
}

/// Replaces the server if it exists, and adds it otherwise.
fn server_step(name: &Name, given: &Given, present: &Present) -> Result<Step, Failure> {
    let Some(before) = present.server(name) else {
        let spec = server::change(name, &ServerSpec::default(), given)?;
        return Ok(Step::AddServer(Box::new(ServerAdd { name: name.to_string(), spec })));
    };
    let spec = Box::new(server::change(name, &before.spec, given)?);
    Ok(Step::ReplaceServer { name: name.clone(), version: before.changed, spec })
}
