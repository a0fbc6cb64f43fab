//! Loads this process's configuration. An update does not replace the binary that is installed on the host, so the file
//! may have been written for a newer release than the one reading it.

use std::path::PathBuf;

use postroad_host::{
    config::{self, Config, Loaded, Sources},
    output::errors::Failure,
    system::handover::worker,
};
use postroad_services::release::choice;

use crate::version::version;

/// A worker uses the default paths of the user who started its supervisor.
fn sources(file: Option<PathBuf>, data: Option<PathBuf>) -> Sources {
    let mut sources = Sources::of_process(file, data);
    sources.root |= worker::launch().is_some_and(|launch| launch.was_root);
    sources
}

/// If the node runs a newer release, returns the settings that this release understands and the newer version.
fn from_later_release(sources: &Sources) -> Option<(Config, String)> {
    let config = config::lenient::load(sources)?;
    let release = choice::later_release(&config.node.data, version())?;
    Some((config, release))
}

pub(crate) fn load_config(file: Option<PathBuf>, data: Option<PathBuf>) -> Result<Loaded, Failure> {
    let sources = sources(file, data);
    config::load(&sources).map_err(|failure| match from_later_release(&sources) {
        Some((_, release)) => failure.hint(format!(
            "This command is from release {}, but an update installed {release}, which may accept this configuration. \
             Install the package or tarball of {release}, or let the node check the file: postroad node reload",
            version()
        )),
        None => failure,
    })
}

/// Loads the configuration for a command that only starts the node or connects to it. If the node runs a newer release,
/// validation is left to that release.
pub(crate) fn locate_node(file: Option<PathBuf>, data: Option<PathBuf>) -> Result<Config, Failure> {
    let sources = sources(file, data);
    let strict = config::load(&sources).map(|loaded| loaded.config);
    strict.or_else(|failure| from_later_release(&sources).map(|(config, _)| config).ok_or(failure))
}
