//! Third-party Media over QUIC relays, publishers and viewers. `pip` installs them once, next to the build.

use std::{env, fs, path::PathBuf, process::Command, sync::OnceLock};

use super::{paths, skip::skip};

const PACKAGES: [&str; 3] = ["aiomoqt==0.13.3", "moq-rs==0.5.1", "moq-ffi==0.4.18"];

/// Returns a Python interpreter that has these packages. Otherwise prints a skip notice and returns `None`, or fails if
/// `POSTROAD_REQUIRE_ALL=1` is set.
pub fn python() -> Option<PathBuf> {
    static INSTALLED: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let installed = INSTALLED.get_or_init(install).clone();
    if let Err(reason) = &installed {
        skip(reason);
    }
    installed.ok()
}

fn install() -> Result<PathBuf, String> {
    let folder = paths::cache().join("media-peers");
    let python = folder.join("bin/python");
    let installed = folder.join("installed");
    // Use a file lock, because tests may run in separate processes.
    let lock = fs::File::create(folder.with_extension("lock")).map_err(|error| error.to_string())?;
    lock.lock().map_err(|error| error.to_string())?;
    if !python.exists() || fs::read_to_string(&installed).ok() != Some(PACKAGES.join(" ")) {
        let base = interpreter().ok_or("Python 3.12 or later is not installed")?;
        run(Command::new(base).args(["-m", "venv", "--clear"]).arg(&folder))?;
        run(Command::new(&python).args(["-m", "pip", "install", "--quiet"]).args(PACKAGES))?;
        fs::write(installed, PACKAGES.join(" ")).map_err(|error| error.to_string())?;
    }
    Ok(python)
}

/// Looks for Python in `POSTROAD_PYTHON`, then in `PATH`, and then in pyenv.
fn interpreter() -> Option<PathBuf> {
    let versions = env::home_dir().and_then(|home| fs::read_dir(home.join(".pyenv/versions")).ok());
    let mut pyenv_pythons: Vec<_> =
        versions.into_iter().flatten().flatten().map(|version| version.path().join("bin/python3")).collect();
    pyenv_pythons.sort();
    let named = env::var_os("POSTROAD_PYTHON").map(PathBuf::from);
    let mut all =
        named.into_iter().chain(["python3.12", "python3.13", "python3"].map(PathBuf::from)).chain(pyenv_pythons);
    all.find(|python| run(Command::new(python).args(["-c", "import sys; assert sys.version_info >= (3, 12)"])).is_ok())
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)))
    }
}
