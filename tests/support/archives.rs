//! Builds signed releases of other versions without compiling Postroad a second time.
//!
//! A debug build is too large to compress, hash and send in every test. Most archives therefore contain a tiny program
//! that executes a copy of the real binary, which has been patched to report another version.

use std::{
    env::consts::ARCH,
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use postroad_cluster::archive::Description;
use postroad_core::level::Level;
use postroad_services::release::{
    archive::digest,
    signature::{NewKey, Signer},
};

use super::paths;

/// Copies `$1` to `$2` and patches in the version `$3`; see `src/version.rs`. Other processes write the copy, because a
/// file cannot be executed while a child of this process may still have it open.
const REWRITE: &str = r#"
mark='<postroad version>'
at=$(LC_ALL=C grep --text --byte-offset --only-matching --fixed-strings "$mark" "$1" | cut -d : -f 1)
cp "$1" "$2.new"
for offset in $at; do
    printf %s "$3" |
        dd of="$2.new" bs=64 count=1 conv=notrunc,sync oflag=seek_bytes seek=$((offset + ${#mark})) status=none
done
[ "$("$2.new" --version)" = "postroad $3" ]
mv "$2.new" "$2"
"#;

/// No test run takes longer than this, so an older copy from another build is no longer in use.
const COPIES_KEPT: Duration = Duration::from_hours(1);

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A copy of the binary under test that reports `version`. Copies are shared, so tests should use the same versions.
pub fn program_of(version: &str) -> PathBuf {
    let directory = paths::cache().join("programs");
    fs::create_dir_all(&directory).unwrap();
    let lock = File::open(&directory).unwrap();
    lock.lock().unwrap();
    let build = format!("-{}", fs::metadata(paths::program()).unwrap().mtime());
    let copy = directory.join(format!("postroad-{version}{build}"));
    if !copy.exists() {
        for entry in fs::read_dir(&directory).unwrap().flatten() {
            let is_old = entry.metadata().unwrap().modified().unwrap().elapsed().is_ok_and(|age| age > COPIES_KEPT);
            if is_old && !entry.file_name().to_string_lossy().ends_with(&build) {
                fs::remove_file(entry.path()).unwrap();
            }
        }
        run(Command::new("sh").args(["-ec", REWRITE, "rewrite", paths::program()]).arg(&copy).arg(version));
    }
    lock.unlock().unwrap();
    copy
}

fn compile(directory: &Path, name: &str, body: &str) -> PathBuf {
    let source = directory.join(format!("{name}.c"));
    let program = directory.join(name);
    let head =
        "#include <signal.h>\n#include <stdio.h>\n#include <stdlib.h>\n#include <string.h>\n#include <unistd.h>\n";
    fs::write(&source, format!("{head}int main(int count, char **words) {{ {body} }}\n")).unwrap();
    run(Command::new("cc").arg("-o").arg(&program).arg(source));
    program
}

/// A tiny program that executes the result of [`program_of`] for this version.
pub fn small_program(directory: &Path, version: &str) -> PathBuf {
    let body = format!("execv(\"{}\", words); return 127;", program_of(version).display());
    compile(directory, &format!("small-{version}"), &body)
}

/// Like [`small_program`], but it reads `config` instead of the host's configuration. It therefore looks like a release
/// that accepts a file that the binary under test rejects. If `config` does not exist, it kills itself with a signal.
pub fn program_reading(directory: &Path, version: &str, config: &Path) -> PathBuf {
    let config = config.display();
    let program = program_of(version);
    let body = format!(
        "if (access(\"{config}\", F_OK)) raise(SIGKILL); setenv(\"POSTROAD_CONFIG\", \"{config}\", 1); \
         return execv(\"{}\", words);",
        program.display()
    );
    compile(directory, &format!("reading-{version}"), &body)
}

/// A program that does nothing for two minutes.
pub fn idle_program(directory: &Path) -> PathBuf {
    compile(directory, "idle", "return sleep(120);")
}

/// A program that passes the trial run but fails when it is started as a node.
pub fn failing_program(directory: &Path, version: &str) -> PathBuf {
    let body = format!("return count != 2 || strcmp(words[1], \"--version\") || puts(\"postroad {version}\") < 0;");
    compile(directory, &format!("failing-{version}"), &body)
}

/// A shell script to use as the binary in an archive that is never run as a node.
pub fn script(directory: &Path, commands: &str) -> PathBuf {
    let path = directory.join("script");
    fs::write(&path, format!("#!/bin/sh\n{commands}\n")).unwrap();
    path
}

/// Truncates a file by `bytes`, as an interrupted copy would.
pub fn cut_off(path: &Path, bytes: usize) {
    let content = fs::read(path).unwrap();
    fs::write(path, &content[..content.len() - bytes]).unwrap();
}

/// Builds an unsigned archive with the layout of `.ci/package`, replacing any archive of the same version and
/// architecture.
pub fn unsigned(directory: &Path, version: &str, architecture: &str, program: &Path) -> PathBuf {
    let content = tempfile::tempdir().unwrap();
    let name = format!("postroad-{version}-{architecture}-linux");
    let top = content.path().join(&name);
    for inner in ["bin", "share/postroad"] {
        fs::create_dir_all(top.join(inner)).unwrap();
    }
    fs::copy(program, top.join("bin/postroad")).unwrap();
    let (program_sha256, program_bytes) = digest(File::open(program).unwrap()).unwrap();
    let version = version.to_owned();
    let architecture = architecture.to_owned();
    let description = Description { version, level: Level::NEWEST, architecture, program_bytes, program_sha256 };
    fs::write(top.join("share/postroad/release.json"), serde_json::to_vec(&description).unwrap()).unwrap();
    let archive = directory.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--create", "--use-compress-program", "gzip --fast", "--directory"]).arg(content.path());
    run(tar.arg("--file").arg(&archive).arg(name));
    archive
}

/// A signing key without a passphrase.
pub struct Key {
    /// The public key, for `update.keys`.
    pub public: String,
    pub id: String,
    pub file: PathBuf,
}

impl Key {
    pub fn generate(directory: &Path) -> Self {
        let key = NewKey::generate(None).unwrap();
        let file = directory.join(format!("{}.key", key.id));
        fs::write(&file, key.secret_file).unwrap();
        Self { public: key.public, id: key.id, file }
    }

    /// The configuration of a node that trusts this key. The console is disabled because its port is fixed.
    pub fn configuration(&self) -> String {
        format!("[console]\nserve = \"off\"\n[update]\nkeys = [\"{}\"]\n", self.public)
    }

    /// Signs any file, writes the signature next to it, and returns the signature.
    pub fn sign(&self, file: &Path) -> String {
        let signer = Signer::parse(&fs::read_to_string(&self.file).unwrap()).unwrap();
        let signature = signer.sign(File::open(file).unwrap(), "a test").unwrap();
        fs::write(file.with_added_extension("minisig"), &signature).unwrap();
        signature
    }

    pub fn pack(&self, directory: &Path, version: &str, architecture: &str, program: &Path) -> PathBuf {
        let archive = unsigned(directory, version, architecture, program);
        self.sign(&archive);
        archive
    }

    /// A signed release that works.
    pub fn release(&self, directory: &Path, version: &str) -> PathBuf {
        self.pack(directory, version, ARCH, &small_program(directory, version))
    }
}
