//! Manages the files that setup stores on the operator's machine: the context and the authority (the root CA).

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt as _,
    path::{self, Path, PathBuf},
};

use postroad_cluster::id::{Name, Role};
use postroad_host::output::{errors::Failure, shell::quoted_path};
use postroad_trust::Authority;

use super::{
    inputs::InspectedHost,
    plan::{Plan, Step},
};
use crate::cli::{
    contexts::saved::{self, SavedContext},
    init::remote,
};

pub(super) struct LocalFiles {
    pub(super) authority: PathBuf,
    /// Where to move the authority of a cluster that no longer exists. The new cluster must not trust that cluster's
    /// nodes.
    moved_authority: Option<PathBuf>,
    creates_cluster: bool,
    needs_authority: bool,
    before: Option<SavedContext>,
    /// `None` for a cluster that is operated without a context.
    pub(super) after: Option<SavedContext>,
}

impl LocalFiles {
    /// `name` is the context to write, and `before` is its current contents.
    pub(super) fn plan(
        cluster: &Name,
        name: Option<Name>,
        before: Option<SavedContext>,
        given: Option<&Path>,
        plan: &Plan,
        inspected: &[InspectedHost],
    ) -> Result<Self, Failure> {
        let creates_cluster = plan.roster.is_none();
        let needs_authority = creates_cluster || plan.has(|step| matches!(step, Step::Vote | Step::Restore));
        let known = before.as_ref().and_then(|before| before.authority.clone());
        let authority =
            match given.map(|given| path::absolute(given).unwrap_or_else(|_| given.into())).or(known.clone()) {
                Some(authority) => authority,
                None => saved::directory()?.join(format!("{cluster}.authority")),
            };
        if needs_authority && !creates_cluster && !authority.exists() {
            let message = format!(
                "promoting control nodes requires the authority file, but {} does not exist",
                authority.display()
            );
            return Err(Failure::failed("AUTHORITY_UNREADABLE", message).hint("Pass the file with --authority"));
        }
        let mut hosts = before.as_ref().map_or_default(|before| before.hosts.clone());
        if creates_cluster {
            let is_empty = |host: &saved::Host| {
                inspected
                    .iter()
                    .any(|inspected| inspected.target == host.target && inspected.facts.membership() == Ok(None))
            };
            if let Some(lost) = hosts.iter().find(|host| !is_empty(host)) {
                let message = format!(
                    "context {cluster} already exists, and its host {} may still be running a cluster",
                    lost.target
                );
                let hint = format!(
                    "Choose another name. If that cluster no longer exists, move {} away and run: \
                     postroad context remove {cluster}",
                    quoted_path(&authority)
                );
                return Err(Failure::unreachable(message).hint(hint));
            }
            hosts.clear();
        }
        for host in plan.named() {
            let entry = saved::Host { target: host.target().clone(), node: host.name.clone() };
            match hosts.iter_mut().find(|known| known.node == entry.node || known.target == entry.target) {
                Some(known) => *known = entry,
                // List control nodes first, because they can handle every request.
                None if host.role == Role::Control => {
                    let is_control =
                        |name: &Name| plan.hosts.iter().any(|host| host.name == *name && host.role == Role::Control);
                    hosts.insert(hosts.iter().take_while(|known| is_control(&known.node)).count(), entry);
                }
                None => hosts.push(entry),
            }
        }
        let is_used = creates_cluster && known.as_ref() == Some(&authority) && authority.exists();
        let mut free = (1..u32::MAX).map(|number| authority.with_extension(format!("authority.{number}")));
        let moved_authority = if is_used { free.find(|path| !path.exists()) } else { None };
        let kept = if needs_authority || authority.exists() { Some(authority.clone()) } else { known };
        let after = name.map(|name| SavedContext { name, hosts, authority: kept });
        Ok(Self { authority, moved_authority, creates_cluster, needs_authority, before, after })
    }

    fn changed(&self) -> Option<&SavedContext> {
        self.after.as_ref().filter(|after| self.creates_cluster || self.before.as_ref() != Some(*after))
    }

    fn becomes_current(&self) -> bool {
        self.creates_cluster || self.before.is_none()
    }

    /// Returns the lines to show in the plan.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let authority = self.authority.display();
        if let Some(moved_authority) = &self.moved_authority {
            lines.push(format!(
                "move the authority of the previous cluster with this name to {}",
                moved_authority.display()
            ));
        }
        if self.creates_cluster && (self.moved_authority.is_some() || !self.authority.exists()) {
            lines.push(format!(
                "create the authority (the cluster's root CA), which is never copied to a host: {authority}"
            ));
        } else if self.needs_authority {
            lines.push(format!("decrypt the authority in {authority}, which is never copied to a host"));
        }
        let effect = if self.becomes_current() { ", so that later commands use these hosts" } else { "" };
        lines.extend(self.changed().map(|after| format!("save the context {}{effect}", after.name)));
        for before in self.before.iter().flat_map(|before| &before.hosts) {
            let after = self.after.iter().flat_map(|after| &after.hosts).find(|after| after.node == before.node);
            if let Some(after) = after.filter(|after| after.target != before.target) {
                lines.push(format!("reach {} at {} instead of {}", after.node, after.target, before.target));
            }
        }
        lines
    }

    /// Opens or creates the authority, if the plan needs it.
    pub(super) fn open(
        &self,
        cluster: &Name,
        plan: &Plan,
        passphrase: Option<&Path>,
    ) -> Result<Option<Authority>, Failure> {
        if !self.needs_authority {
            return Ok(None);
        }
        let path = self.authority.display();
        let unwritten = |error| Failure::failed("AUTHORITY_UNWRITTEN", format!("could not write {path}: {error}"));
        if let Some(moved_authority) = &self.moved_authority {
            fs::rename(&self.authority, moved_authority).map_err(unwritten)?;
        }
        if let Some(directory) =
            saved::directory().ok().filter(|directory| self.authority.parent() == Some(directory.as_path()))
        {
            DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(unwritten)?;
        }
        let authority = remote::open_or_create(cluster, &self.authority, passphrase)?;
        if plan.roster.as_ref().is_some_and(|roster| roster.fingerprint != authority.fingerprint().to_string()) {
            let message = format!("{path} is the authority of a different cluster that is also named {cluster}");
            return Err(Failure::refused("AUTHORITY_EXISTS", message).hint("Pass the correct file with --authority"));
        }
        Ok(Some(authority))
    }

    pub(super) fn save(&self) -> Result<(), Failure> {
        let Some(after) = self.changed() else { return Ok(()) };
        // The context is made current before it is saved. After an interruption, a later run repeats these steps only
        // if the context is missing.
        if self.becomes_current() {
            after.make_current()?;
        }
        after.save()
    }
}
