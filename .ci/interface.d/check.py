"""Compiles uses of a release's API against the current crates, and reports failures: check.py DIRECTORY COMMIT

DIRECTORY contains the release's rustdoc JSON and cargo's list of the current crates, both written by .ci/interface.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

from uses import Release, Use

# This page has a table of the known removals and changes for each release.
EXCEPTIONS = Path("docs/reference/compatibility.md")

# Third-party items that no parent module re-exports.
EXPORTED_ELSEWHERE = {
    "rustix::pid::Pid": "rustix::process::Pid",
    "rustix::signal::Signal": "rustix::process::Signal",
    "rustls::crypto::signer::CertifiedKey": "rustls::sign::CertifiedKey",
    "tokio::runtime::task::join::JoinHandle": "tokio::task::JoinHandle",
    "tokio::sync::notify::Notified": "tokio::sync::futures::Notified",
}


class Compiler:
    def __init__(self, directory: Path) -> None:
        self.source = directory / "uses.rs"
        messages = map(json.loads, (directory / "artifacts.jsonl").read_text().splitlines())
        artifacts = [it for it in messages if it["reason"] == "compiler-artifact"]
        # Cargo gives each crate its own directory, and rustc must also find macros and older versions of crates.
        self.directories = sorted({Path(file).parent for it in artifacts for file in it["filenames"]})
        libraries = [it for it in artifacts if "lib" in it["target"]["kind"]]
        # If a crate has several versions, our crates use the newest.
        libraries.sort(
            key=lambda it: [int(number) for number in re.findall(r"\d+", re.split("[@#]", it["package_id"])[-1])]
        )
        # Dependencies of build scripts and macros are built. The others are only checked.
        self.crates = {
            it["target"]["name"]: Path(it["filenames"][0]) for it in libraries if it["filenames"][0].endswith(".rmeta")
        }

    def errors(self, lines: list[str]) -> dict[int, str]:
        """The first error of each line that does not compile, by its index."""
        found: dict[int, str] = {}
        # Name resolution errors hide type errors, and type errors hide lifetime errors.
        while new := self.run(["" if at in found else f"mod m{at} {{ {line} }}" for at, line in enumerate(lines)]):
            found |= new
        return found

    def run(self, lines: list[str]) -> dict[int, str]:
        self.source.write_text("\n".join(lines) + "\n")
        command = [
            "rustc",
            str(self.source),
            "--edition=2024",
            "--crate-type=lib",
            "--emit=metadata",
            "--cap-lints=allow",
        ]
        command += ["--error-format=json", f"--out-dir={self.source.parent}"]
        command += [f"-Ldependency={directory}" for directory in self.directories]
        command += [f"--extern={name}={file}" for name, file in self.crates.items()]
        done = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
        found: dict[int, str] = {}
        for message in (json.loads(line) for line in done.stderr.splitlines() if line.startswith("{")):
            for span in message["spans"]:
                if message["level"] == "error" and span["is_primary"] and span["file_name"] == str(self.source):
                    detail = span["label"] if message["message"] == "mismatched types" else None
                    found.setdefault(span["line_start"] - 1, detail or message["message"])
        if done.returncode != 0 and not found:
            sys.exit(f"rustc failed on {self.source}:\n{done.stderr[-4000:]}")
        return found


def foreign_paths(release: Release, compiler: Compiler) -> dict[tuple[str, ...], str]:
    """The public paths of third-party items. rustdoc reports the defining module, which may be private."""
    origins: set[tuple[str, ...]] = set()

    def note(origin: tuple[str, ...]) -> str:
        origins.add(origin)
        return ""

    list(release.uses(note))
    candidates = [
        (origin, "::".join(["std" if origin[0] in ("core", "alloc") else origin[0], *origin[1:length], origin[-1]]))
        for origin in sorted(origins)
        for length in range(1, len(origin))
    ]
    errors = compiler.errors([f"use {path} as it;" for _, path in candidates])
    # The longest path that compiles comes last.
    paths = {origin: path for at, (origin, path) in enumerate(candidates) if at not in errors}
    defined = {origin: "::".join(origin) for origin in origins}
    return {origin: EXPORTED_ELSEWHERE.get(path, path) for origin, path in defined.items()} | paths


def expand(pattern: str) -> list[str]:
    """The paths in `a::{b, c::{d, e}}`."""
    group = re.search(r"([\w:]*)\{([^{}]*)\}", pattern)
    if group is None:
        return pattern.split(", ")
    members = ", ".join(group[1] + member for member in group[2].split(", "))
    return expand(pattern[: group.start()] + members + pattern[group.end() :])


def exceptions(commit: str) -> set[str]:
    """The paths in the first column of the table under the heading that names the commit."""
    section = re.search(rf"^### Rust items of `{commit}`[^\n]*\n(.*?)(?=^#|\Z)", EXCEPTIONS.read_text(), re.M | re.S)
    cells = re.findall(r"^\|([^|]*)\|", section[1] if section else "", re.M)
    return {path for cell in cells for pattern in re.findall(r"`([^`]+)`", cell) for path in expand(pattern)}


def owners(name: str) -> list[str]:
    """The path, and the paths of its enclosing type and modules."""
    parts = name.split("::")
    return ["::".join(parts[:length]) for length in range(1, len(parts) + 1)]


def broken(uses: list[Use], errors: dict[int, str]) -> dict[str, str]:
    """The errors by name, except those caused by a removed type or module."""
    failed = {uses[at].name: error for at, error in sorted(errors.items(), reverse=True)}
    return {name: error for name, error in sorted(failed.items()) if not failed.keys() & set(owners(name)[:-1])}


def main(directory: Path, commit: str) -> int:
    release, compiler = Release(directory / commit), Compiler(directory)
    uses = list(release.uses(foreign_paths(release, compiler).__getitem__))
    if not uses:
        sys.exit(f"{directory / commit} describes no public item; remove it")
    found, known = broken(uses, compiler.errors([use.code for use in uses])), exceptions(commit)
    faults = [f"{name}: {error}" for name, error in found.items() if name not in known]
    faults += [f"{name}: it works, so take it out of {EXCEPTIONS}" for name in sorted(known - found.keys())]
    for fault in faults:
        print(fault)
    excepted = len(known & found.keys())
    print(
        f"{len(uses)} uses of {len(release.crates)} crates of {commit}: {len(faults)} faults, {excepted} known exceptions"
    )
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2]))
