//! Fetches the cluster's backup, and restores it on a new host. The authority stays on the operator's machine.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    path::{Path, PathBuf},
};

use clap::Args;
use postroad_actors::recovery::backup::Backup;
use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::{
    id::Name,
    limits::AUTHORITY_FILE_BYTES_MAX,
    workload::backup::{
        lineage::{latest_for_recovery, possible_successors},
        location,
    },
};
use postroad_host::{
    input,
    output::{errors::Failure, format::now},
};
use postroad_services::workload::{
    index_rebuild_arguments, parse_snapshots, repository_with_login, suggests_damaged_index,
};
use postroad_trust::Authority;

use super::plan::{RecoveryPlan, refused};
use crate::cli::{
    backup::file,
    backups::input::{read_key, read_variables},
    confirm,
    contexts::saved::{self, SavedContext},
    init::remote,
    setup::{
        fitness::unsuitable_host,
        inputs::InspectedHost,
        plan::{Plan, Step},
        restic::{self, Restic},
        shell::{self, print_progress},
    },
};

const REBUILD_HINT: &str = "The rebuild needs permission to write and delete files at the backup location. If a lost \
                            host left a lock, run restic unlock on the cluster repository once the lock is 30 minutes \
                            old. Then run the same command again";

#[derive(Debug, Args)]
pub(super) struct BackupSource {
    /// If all control nodes are lost: the location of the nightly backups, or a file that postroad backup wrote
    #[arg(long, value_name = "LOCATION")]
    backups: Option<String>,
    /// The key file of the nightly backups. For a backup file, its passphrase or age key
    #[arg(long, value_name = "FILE", requires = "backups")]
    key_file: Option<PathBuf>,
    /// A file with the credentials for the backup location, in the same format as for backups set
    #[arg(long, value_name = "FILE", requires = "backups")]
    env_file: Option<PathBuf>,
}

pub(super) struct OpenedBackup {
    pub(super) document: BackupDocument,
    pub(super) backup: Backup,
}

impl BackupSource {
    pub(super) fn open(
        &self,
        cluster: &Name,
        authority: Option<&Path>,
        inspected: &[InspectedHost],
        yes: bool,
    ) -> Result<OpenedBackup, Failure> {
        let Some(place) = &self.backups else {
            if inspected.iter().all(|host| host.is_named) && SavedContext::read(cluster)?.is_none() {
                let hint = format!(
                    "Check the name: postroad context list\n\
                     If a host survived: postroad context add {cluster} TARGET\n\
                     If all hosts are lost, add: --backups LOCATION --key-file FILE"
                );
                return Err(
                    Failure::unreachable(format!("context {cluster} does not exist on this machine")).hint(hint)
                );
            }
            let message = format!("no voting control node of {cluster} is responding");
            let hint = format!(
                "If one survived, start its node and add it to the context: postroad context add {cluster} TARGET\n\
                 If all are lost, add: --backups LOCATION --key-file FILE"
            );
            return Err(Failure::unreachable(message).hint(hint));
        };
        let path = input::expand_home(Path::new(place)).unwrap_or_else(|_| place.into());
        let bytes = if path.is_file() {
            file::read(&path)?
        } else {
            self.fetch(cluster, place, &stated_fingerprint(cluster, authority)?, inspected, yes)?
        };
        let (document, backup) = file::open_with_key(&bytes, place, self.key_file.as_deref())?;
        if document.cluster != *cluster {
            let message = format!("{place} contains a backup of {}, not of {cluster}", document.cluster);
            return Err(refused(message, "Use the backup location of this cluster"));
        }
        Ok(OpenedBackup { document, backup })
    }

    /// Fetches the backup through a new host, because only the hosts need restic, and the backup directory may be
    /// mounted only there.
    fn fetch(
        &self,
        cluster: &Name,
        place: &str,
        fingerprint: &str,
        inspected: &[InspectedHost],
        yes: bool,
    ) -> Result<Vec<u8>, Failure> {
        location::check(place)?;
        let key_file = self.key_file.as_deref().ok_or_else(|| {
            Failure::usage("a key is required to decrypt the backups")
                .hint("Add --key-file with the key file from postroad backups set")
        })?;
        let mut variables = self.env_file.as_deref().map(read_variables).transpose()?.unwrap_or_else(BTreeMap::new);
        let repository = repository_with_login(&location::repository(place, None), &variables);
        variables.insert("RESTIC_REPOSITORY".to_owned(), repository);
        variables.insert("RESTIC_PASSWORD".to_owned(), read_key(key_file)?);
        let Some(host) = inspected.iter().find(|host| host.is_named) else {
            return Err(Failure::usage("a restore needs a new server").hint("Add one: --off NODE=TARGET"));
        };
        let target = &host.target;
        match restic::plan(&host.facts, true) {
            Restic::Present => {}
            Restic::Install => {
                confirm(
                    yes,
                    &format!("restic will be installed on {target}, because the plan needs to read the backups"),
                )?;
                shell::run(target, "install restic", &["restic"], &[])?;
            }
            Restic::Unavailable(_) => {
                return Err(unsuitable_host(
                    host,
                    "cannot read backups",
                    "Install restic 0.12.1 or later on that host: https://restic.net",
                ));
            }
        }
        print_progress(&format!("{target}: reading the cluster's backup"));
        // Names and values contain no newlines, so each line is one variable.
        let mut lines = String::new();
        for (name, value) in &variables {
            let _ = writeln!(lines, "{name}={value}");
        }
        let what = "read the cluster's backup";
        let restic = |step: &[&str]| {
            let facts = shell::run(target, what, step, lines.as_bytes())?;
            facts.bytes("backup").ok_or_else(|| shell::failed(target, what, b"no backup was received"))
        };
        let dump = |snapshot: &str| {
            let step = ["backup", "dump", snapshot, "/cluster.backup"];
            match restic(&step) {
                Err(failure) if suggests_damaged_index(&failure.message) => {}
                result => return result,
            }
            // This deletes no data, so it needs no confirmation.
            print_progress(&format!("{target}: rebuilding the damaged index of the cluster's backups"));
            let mut rebuild = vec!["backup"];
            rebuild.extend(index_rebuild_arguments(&restic(&["backup", "version"])?));
            shell::run(target, "rebuild the damaged index of the cluster's backups", &rebuild, lines.as_bytes())
                .map_err(|failure| failure.hint(REBUILD_HINT))?;
            restic(&step)
        };
        let listed = parse_snapshots(&restic(&["backup", "snapshots", "--json", "--tag=postroad"])?);
        let snapshots = listed.ok_or_else(|| shell::failed(target, what, b"could not parse restic's snapshot list"))?;
        let Some(chosen) = latest_for_recovery(snapshots.clone(), fingerprint, now()) else {
            let message = format!("{place} contains no backup of the cluster that this authority belongs to");
            return Err(refused(message, "Check --backups and --authority"));
        };
        for successor in possible_successors(&snapshots, fingerprint, &chosen, now()) {
            let bytes = dump(&successor.id)?;
            let opened = file::open_with_key(&bytes, place, Some(key_file));
            if opened.is_ok_and(|(document, _)| document.cluster == *cluster) {
                return Err(replaced_authority(cluster, &chosen.id[..8], &successor.id[..8]));
            }
        }
        if let Some(other) =
            snapshots.iter().rfind(|other| other.cluster != chosen.cluster && other.taken > chosen.taken)
        {
            print_progress(&format!(
                "Using snapshot {}. The newer snapshot {} belongs to another cluster, such as a test restore",
                &chosen.id[..8],
                &other.id[..8]
            ));
        }
        dump(&chosen.id)
    }
}

/// Restoring with a replaced authority would lose the later backups, and trust a key that may have been stolen.
fn replaced_authority(cluster: &Name, old: &str, new: &str) -> Failure {
    let message = format!(
        "this authority file is outdated: {cluster} was restored with a new authority after snapshot {old}, and has \
         the newer snapshot {new}"
    );
    let hint = format!(
        "Pass the new authority file with --authority.\n\
         If that restore was only a test, save the older backup with restic dump {old} /cluster.backup, and pass that \
         file to --backups"
    );
    refused(message, hint)
}

/// Returns the fingerprint in the authority file, which identifies the cluster's snapshots. No passphrase is needed.
fn stated_fingerprint(cluster: &Name, given: Option<&Path>) -> Result<String, Failure> {
    let saved = SavedContext::read(cluster)?.and_then(|saved| saved.authority);
    let path = match given.map(Path::to_owned).or(saved) {
        Some(path) => path,
        None => saved::directory()?.join(format!("{cluster}.authority")),
    };
    let unreadable = |why: String| {
        Failure::failed("AUTHORITY_UNREADABLE", format!("could not read the authority {}: {why}", path.display()))
            .hint("Pass the file with --authority")
    };
    let text =
        input::read_text(&path, AUTHORITY_FILE_BYTES_MAX as u64).map_err(|error| unreadable(error.to_string()))?;
    Authority::stated_fingerprint(text.as_bytes()).map_err(|error| unreadable(error.to_string()))
}

/// Performs the plan's [`Step::Restore`], unless an earlier run already did.
pub(super) fn restore(
    plan: &Plan,
    opened: &OpenedBackup,
    authority: Option<&Authority>,
    recovery: &RecoveryPlan,
) -> Result<(), Failure> {
    let Some(host) = plan.hosts.iter().find(|host| host.steps.contains(&Step::Restore)) else { return Ok(()) };
    let authority = authority.ok_or_else(|| Failure::usage("a restore needs --authority"))?;
    print_progress(&format!("{}: restoring the cluster", host.name));
    let init_arguments = remote::arguments(authority, &host.name, host.address.as_deref().unwrap_or_default());
    let mut step = vec!["run", host.program.as_str()];
    step.extend(init_arguments.iter().map(String::as_str));
    step.extend(recovery.declared.iter().flat_map(|node| ["--off", node.as_str()]));
    remote::create_cluster(shell::quiet_command(host.target(), &step)?, authority, Some(&opened.document))
}
