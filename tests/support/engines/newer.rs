//! Hosts with the newest Docker that Debian has. `.ci/newer-engine` makes a directory of its programs, and
//! `POSTROAD_NEWER_ENGINE` names that.
//!
//! `POSTROAD_IMAGE_STORE` gives that engine to every host that would have this machine's Docker: with `containerd` all
//! have that image store, and with `mixed` the hosts with even numbers have the classic one.

use std::{env, path::PathBuf};

use super::engine::{Product, Setup};
use crate::skip::skip;

#[derive(Clone, Copy, Debug)]
pub enum ImageStore {
    Classic,
    Containerd,
}

/// A host with the newer engine, or nothing with a printed reason.
pub fn setup(store: ImageStore) -> Option<Setup> {
    let Some(programs) = programs() else {
        skip("POSTROAD_NEWER_ENGINE names no directory of .ci/newer-engine");
        return None;
    };
    Some(with_engine(Setup::default(), programs, store))
}

/// A host's setup with the engine that the environment asks for.
pub(super) fn apply_environment(setup: Setup, host: usize) -> Setup {
    let Ok(choice) = env::var("POSTROAD_IMAGE_STORE") else { return setup };
    if setup.product != Product::Docker || setup.programs.is_some() {
        return setup;
    }
    let store = match choice.as_str() {
        "mixed" if host.is_multiple_of(2) => ImageStore::Classic,
        "mixed" | "containerd" => ImageStore::Containerd,
        _ => panic!("POSTROAD_IMAGE_STORE is {choice:?}, and neither containerd nor mixed"),
    };
    with_engine(setup, programs().expect("POSTROAD_IMAGE_STORE needs POSTROAD_NEWER_ENGINE"), store)
}

fn programs() -> Option<PathBuf> {
    env::var_os("POSTROAD_NEWER_ENGINE").map(PathBuf::from).filter(|directory| directory.is_dir())
}

fn with_engine(mut setup: Setup, programs: PathBuf, store: ImageStore) -> Setup {
    let is_containerd = matches!(store, ImageStore::Containerd);
    setup.programs = Some(programs);
    setup.arguments.push(format!("--feature=containerd-snapshotter={is_containerd}"));
    setup
}
