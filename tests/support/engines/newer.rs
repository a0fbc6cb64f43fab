//! Hosts that run the newest Docker available in Debian. `.ci/newer-engine` creates a directory with its binaries, and
//! `POSTROAD_NEWER_ENGINE` points to that directory.
//!
//! If `POSTROAD_IMAGE_STORE` is set, every host that would run this machine's Docker runs the newer engine instead.
//! With `containerd`, all hosts use the containerd image store. With `mixed`, even-numbered hosts use the classic
//! store.
//!
//! Podman 5 comes from conda-forge, and is on the `PATH` as `podman-newest`.

use std::{env, path::PathBuf};

use super::engine::{Product, Setup};
use crate::{programs, skip::skip};

#[derive(Clone, Copy, Debug)]
pub enum ImageStore {
    Classic,
    Containerd,
}

/// The setup of a host with the newer engine. If that is unavailable, prints a skip notice and returns `None`.
pub fn setup(store: ImageStore) -> Option<Setup> {
    let Some(programs) = programs() else {
        skip("POSTROAD_NEWER_ENGINE does not point to the output of .ci/newer-engine");
        return None;
    };
    Some(with_engine(Setup::default(), programs, store))
}

/// The setup of a host with Podman 5.1 or later. If that is unavailable, prints a skip notice and returns `None`.
pub fn podman() -> Option<Setup> {
    let link = programs::find(&["podman-newest"])?.remove(0);
    let directory = link.canonicalize().unwrap().parent().unwrap().to_owned();
    Some(Setup { product: Product::Podman, programs: Some(directory), ..Setup::default() })
}

/// Changes a host's setup to use the engine that the environment variables select.
pub(super) fn apply_environment(setup: Setup, host: usize) -> Setup {
    let Ok(choice) = env::var("POSTROAD_IMAGE_STORE") else { return setup };
    if setup.product != Product::Docker || setup.programs.is_some() {
        return setup;
    }
    let store = match choice.as_str() {
        "mixed" if host.is_multiple_of(2) => ImageStore::Classic,
        "mixed" | "containerd" => ImageStore::Containerd,
        _ => panic!("POSTROAD_IMAGE_STORE is {choice:?}, expected containerd or mixed"),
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
