//! A temporary folder with a user's files, in which the binary is run.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Command, Stdio},
};

use postroad_test_support::paths;

pub(super) struct Folder(tempfile::TempDir);

impl Folder {
    /// Creates the folder. Its `home` subdirectory serves as the home directory.
    pub(super) fn new() -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        fs::create_dir(folder.path("home")).unwrap();
        folder.write("empty.toml", "");
        folder
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes a file that only its owner can access.
    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
        self.set_mode(name, 0o600);
    }

    pub(super) fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    /// Replaces `DIR` in the text with the folder's path.
    pub(super) fn filled(&self, text: &str) -> String {
        text.replace("DIR", self.0.path().to_str().unwrap())
    }

    /// Runs the binary, and returns its exit status and all output.
    pub(super) fn run_with(&self, variables: &[(&str, &str)], arguments: &[&str]) -> (i32, String) {
        let mut command = Command::new(paths::program());
        command.env_clear().env("HOME", self.path("home")).env("STATE_DIRECTORY", self.path("state"));
        command.env("POSTROAD_CONFIG", "empty.toml").envs(variables.iter().copied());
        let output = command.current_dir(self.0.path()).stdin(Stdio::null()).args(arguments).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stderr, output.stdout].concat()).unwrap())
    }

    pub(super) fn run(&self, line: &str) -> (i32, String) {
        self.run_with(&[], &line.split(' ').collect::<Vec<_>>())
    }

    /// The result of `config check` for a configuration.
    pub(super) fn check(&self, text: &str) -> (i32, String) {
        self.write("node.toml", self.filled(text));
        self.run("config check node.toml")
    }
}
