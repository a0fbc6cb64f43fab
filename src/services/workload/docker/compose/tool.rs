//! Finds the Compose tool, and runs it with a timeout and an output limit.

use std::{
    collections::BTreeSet,
    env,
    ffi::{OsStr, OsString},
    io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use postroad_host::output::errors::Failure;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::Command,
    time::timeout,
};

use super::{messages, round_trip};
use crate::workload::docker::{client::Client, images::local::run_build};

const PROGRAM: &str = "docker-compose";

/// Where the `docker` command looks for its plugins, after the user's own directory.
const PLUGIN_DIRECTORIES: [&str; 4] = [
    "/usr/local/lib/docker/cli-plugins",
    "/usr/local/libexec/docker/cli-plugins",
    "/usr/lib/docker/cli-plugins",
    "/usr/libexec/docker/cli-plugins",
];

/// The timeout for reading a project. This normally takes a tenth of a second, but longer with a remote `include`.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout for creating a project's containers. Each takes a tenth of a second, or seconds on a busy host.
const CREATE_TIMEOUT: Duration = Duration::from_mins(1);

/// The size limit for each output stream. The tool's JSON is about as large as a definition, plus indentation.
const OUTPUT_BYTES_MAX: u64 = 8 << 20;

/// Messages that indicate a transient error: a broken connection, or an engine that is still busy with an earlier
/// request.
const TRANSIENT_MESSAGES: [&str; 6] =
    ["Conflict.", "already exists", "Cannot connect", "connection reset", "during connect", "failed to connect"];

/// The environment variable that lists the files that Compose reads instead of `.env`.
pub const ENV_FILES: &str = "COMPOSE_ENV_FILES";

/// This host's Compose tool. It is located on each use, so it can be installed while the node is running.
#[derive(Clone, Debug)]
pub struct Tool {
    configured: Option<PathBuf>,
    /// Whether the containers will run on a different machine.
    pub(super) is_remote: bool,
    /// The files that the tool reads instead of the project's `.env`.
    variable_files: Vec<PathBuf>,
    /// The variables that are set to an empty value while reading a project.
    empty_variables: Vec<String>,
    /// The variables of the shell that the tool does not see while reading a project.
    hidden_variables: Vec<String>,
}

/// An error from running the tool. The messages never contain values from a project's files.
pub(super) enum ToolError {
    Missing(String),
    Failed(String),
    TimedOut(String),
}

/// The output of a successful run.
pub(super) struct ToolOutput {
    pub(super) output: Vec<u8>,
    pub(super) warnings: Vec<String>,
}

/// The hint for a missing tool.
pub(super) const INSTALL: &str = "Install Docker Compose 2 or later, or set workload.compose to its path";

impl Tool {
    pub const fn new(configured: Option<PathBuf>) -> Self {
        Self {
            configured,
            is_remote: false,
            variable_files: Vec::new(),
            empty_variables: Vec::new(),
            hidden_variables: Vec::new(),
        }
    }

    /// Sets whether the tool runs on a machine outside the cluster. If it does, that machine's proxy settings are not
    /// passed on to the containers.
    #[doc(hidden)]
    #[must_use]
    pub fn afar(self, is_remote: bool) -> Self {
        Self { is_remote, ..self }
    }

    /// Returns a tool that reads variables from these files, or from the project's `.env` if there are none.
    #[must_use]
    pub fn with_variable_files(&self, variable_files: Vec<PathBuf>) -> Self {
        Self { variable_files, ..self.clone() }
    }

    /// Returns a tool that reads projects with an empty value in each of these variables.
    pub(super) fn with_empty_variables(&self, empty_variables: Vec<String>) -> Self {
        Self { empty_variables, ..self.clone() }
    }

    /// Returns a tool that reads projects without these variables of the shell.
    pub(super) fn with_hidden_variables(&self, hidden_variables: Vec<String>) -> Self {
        Self { hidden_variables, ..self.clone() }
    }

    /// The options that select the variables files.
    pub(super) fn variable_options(&self) -> impl Iterator<Item = OsString> {
        self.variable_files.iter().map(|file| option("--env-file", file))
    }

    /// Sets [`ENV_FILES`] to the variables files, so that a service's `env_file` can refer to them.
    fn export_variable_files(&self, command: &mut std::process::Command) {
        if self.variable_files.is_empty() {
            command.env_remove(ENV_FILES);
        } else {
            let files: Vec<_> = self.variable_files.iter().map(|file| file.as_os_str()).collect();
            command.env(ENV_FILES, files.join(OsStr::new(",")));
        }
    }

    /// Builds the images of these services with this machine's engine.
    #[doc(hidden)]
    pub fn build(&self, files: &[PathBuf], services: &BTreeSet<String>, platform: Option<&str>) -> Result<(), Failure> {
        let program = self.find().map_err(
            |(ToolError::Missing(reason) | ToolError::Failed(reason) | ToolError::TimedOut(reason))| {
                Failure::failed("BUILD_FAILED", reason).hint(INSTALL)
            },
        )?;
        let mut command = std::process::Command::new(program);
        self.export_variable_files(&mut command);
        command.args(self.variable_options());
        command.args(files.iter().map(|file| option("--file", file))).arg("build").args(services);
        run_build(command, platform)
    }

    /// Locates the tool. The plugin is preferred, because `docker-compose` is version 1 on older distributions.
    fn find(&self) -> Result<PathBuf, ToolError> {
        let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
        if let Some(named) = self.configured.clone() {
            return Ok(named);
        }
        let own = variable("DOCKER_CONFIG").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".docker")));
        let plugins = own.map(|own| own.join("cli-plugins")).into_iter().chain(PLUGIN_DIRECTORIES.map(PathBuf::from));
        let path = variable("PATH").unwrap_or_default();
        let directories = plugins.chain(env::split_paths(&path)).filter(|directory| directory.is_absolute());
        let found = directories.map(|directory| directory.join(PROGRAM)).find(|program| program.is_file());
        let place = if self.is_remote { "this machine, which reads the project's files" } else { "this host" };
        found.ok_or_else(|| ToolError::Missing(format!("Docker Compose is not installed on {place}")))
    }

    /// Runs a command that does not need the engine. If `has_shell` is set, the tool inherits this process's
    /// environment.
    pub(super) async fn read(&self, words: &[OsString], input: &str, has_shell: bool) -> Result<ToolOutput, ToolError> {
        let mut command = Command::new(self.find()?);
        if has_shell {
            self.export_variable_files(command.as_std_mut());
        } else {
            let kept = ["HOME", "PATH"].into_iter().filter_map(|name| Some((name, env::var_os(name)?)));
            command.env_clear().envs(kept);
        }
        for name in &self.hidden_variables {
            command.env_remove(name);
        }
        command.envs(self.empty_variables.iter().map(|name| (name, "")));
        command.env_remove("DOCKER_CONTEXT").env("DOCKER_HOST", "unix:///dev/null").args(words);
        self.finish(command, input, READ_TIMEOUT).await
    }

    /// Creates the containers and networks of a project that do not exist yet. The model is the only input: the tool
    /// sees no environment variables, files or `docker` settings. The model is passed through a pipe because it
    /// contains passwords.
    pub(crate) async fn create(&self, client: &Client, name: &str, model: &Value) -> Result<(), EngineError> {
        let created = async {
            let mut host = OsString::from("unix://");
            host.push(client.socket());
            let mut command = Command::new(self.find()?);
            command.env_clear().env("DOCKER_HOST", host).env("DOCKER_CONFIG", "/nonexistent");
            command.args([
                "--project-name",
                name,
                "--project-directory",
                "/",
                "--env-file",
                "/dev/null",
                "--file",
                "-",
            ]);
            command.args(["create", "--pull", "never", "--no-build", "--no-recreate"]);
            self.finish(command, &round_trip::with_numbers(model).to_string(), CREATE_TIMEOUT).await
        };
        let unanswered = |message| EngineError::new(EngineErrorKind::Unanswered, message);
        match created.await {
            Ok(_) => Ok(()),
            Err(ToolError::Missing(reason)) => Err(EngineError::refused(format!("{reason}. {INSTALL}"))),
            Err(ToolError::TimedOut(reason)) => Err(unanswered(reason)),
            Err(ToolError::Failed(reason)) => {
                // If the engine is down, report that instead, because the project is not at fault.
                client.info().await?;
                let message = format!("Compose could not create the containers: {reason}");
                let is_transient = TRANSIENT_MESSAGES.iter().any(|words| reason.contains(words));
                Err(if is_transient { unanswered(message) } else { EngineError::refused(message) })
            }
        }
    }

    async fn finish(&self, command: Command, input: &str, limit: Duration) -> Result<ToolOutput, ToolError> {
        let result = run(command, input, limit).await;
        if let Err(ToolError::Failed(_)) = result {
            let program = self.find()?;
            let mut version = Command::new(&program);
            version.args(["version", "--short"]);
            if run(version, "", READ_TIMEOUT).await.is_ok_and(|printed| printed.output.starts_with(b"1.")) {
                return Err(ToolError::Missing(format!("{} is Compose version 1", program.display())));
            }
        }
        result
    }
}

/// Formats an option as `name=path`, so that the path cannot be mistaken for another option.
pub(super) fn option(name: &str, path: &Path) -> OsString {
    let mut word = OsString::from(format!("{name}="));
    word.push(path);
    word
}

async fn run(mut command: Command, input: &str, limit: Duration) -> Result<ToolOutput, ToolError> {
    let program = Path::new(command.as_std().get_program()).display().to_string();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let spawned = command.spawn();
    let mut child = spawned.map_err(|error| ToolError::Missing(format!("could not run {program}: {error}")))?;
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let write = async {
        // Ignore write errors. If the tool exits without reading its input, it prints the reason.
        if let Some(mut stdin) = stdin {
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        Ok::<_, io::Error>(())
    };
    let ended = timeout(limit, async { tokio::try_join!(write, collect(stdout), collect(stderr), child.wait()) }).await;
    let ended =
        ended.map_err(|_| ToolError::TimedOut(format!("{program} did not finish within {} s", limit.as_secs())))?;
    let ((), output, errors, status) = ended.map_err(|error| ToolError::Failed(error.to_string()))?;
    let errors = String::from_utf8_lossy(&errors);
    if status.success() {
        return Ok(ToolOutput { output, warnings: messages::warnings(&errors) });
    }
    Err(ToolError::Failed(messages::error(&errors).unwrap_or_else(|| format!("{program} failed with {status}"))))
}

async fn collect(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 > OUTPUT_BYTES_MAX {
        return Err(io::Error::other(format!("its output exceeds {} MiB", OUTPUT_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use tempfile::TempDir;

    use super::*;

    impl Tool {
        /// Returns a fake tool that runs a shell script.
        pub(in crate::workload::docker::compose) fn scripted(directory: &Path, script: &str) -> Self {
            let program = directory.join(PROGRAM);
            // A child process writes the file. Another test could inherit a descriptor from this process, and the
            // kernel does not run a file that is open for writing.
            let write = r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod +x "$0""#;
            let status = std::process::Command::new("sh").args(["-c", write]).arg(&program).arg(script).status();
            assert!(status.unwrap().success());
            Self::new(Some(program))
        }
    }

    #[tokio::test]
    async fn swap_settings_reach_the_tool_as_numbers() {
        let directory = TempDir::new().unwrap();
        let tool = Tool::scripted(directory.path(), r#"cat >"$0.input""#);
        let client = Client::new(directory.path().join("docker.sock"));
        let model = json!({ "services": { "db": { "memswap_limit": "-1", "mem_swappiness": "10" }, "web": {} } });
        tool.create(&client, "shop", &model).await.unwrap();
        let input = fs::read(directory.path().join("docker-compose.input")).unwrap();
        let expected = json!({ "services": { "db": { "memswap_limit": -1, "mem_swappiness": 10 }, "web": {} } });
        assert_eq!(serde_json::from_slice::<Value>(&input).unwrap(), expected);
    }
}
