//! Relays, publishers and viewers of Media over QUIC that others wrote. `pip` installs them once, beside the build.

use std::{env, fs, path::PathBuf, process::Command, sync::OnceLock};

use super::{paths, skip::skip};

const PACKAGES: [&str; 3] = ["aiomoqt==0.13.3", "moq-rs==0.5.1", "moq-ffi==0.4.18"];

/// A Python that has them, or `None` with a printed reason. With `POSTROAD_REQUIRE_ALL=1` that fails.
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
    let (python, installed) = (folder.join("bin/python"), folder.join("installed"));
    // Tests may be processes of their own.
    let lock = fs::File::create(folder.with_extension("lock")).map_err(|error| error.to_string())?;
    lock.lock().map_err(|error| error.to_string())?;
    if !python.exists() || fs::read_to_string(&installed).ok() != Some(PACKAGES.join(" ")) {
        let base = interpreter().ok_or("Python 3.12 or later is not on this machine")?;
        run(Command::new(base).args(["-m", "venv", "--clear"]).arg(&folder))?;
        run(Command::new(&python).args(["-m", "pip", "install", "--quiet"]).args(PACKAGES))?;
        fs::write(installed, PACKAGES.join(" ")).map_err(|error| error.to_string())?;
    }
    Ok(python)
}

/// That of `POSTROAD_PYTHON`, one in the path, or one of pyenv.
fn interpreter() -> Option<PathBuf> {
    let versions = env::home_dir().and_then(|home| fs::read_dir(home.join(".pyenv/versions")).ok());
    let mut of_pyenv: Vec<_> =
        versions.into_iter().flatten().flatten().map(|it| it.path().join("bin/python3")).collect();
    of_pyenv.sort();
    let named = env::var_os("POSTROAD_PYTHON").map(PathBuf::from);
    let mut all = named.into_iter().chain(["python3.12", "python3.13", "python3"].map(PathBuf::from)).chain(of_pyenv);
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
