"""Prints the licences and copyright notices of the crates that are linked into the binary for a target."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

NOTICE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
SOURCE_ENDINGS = {".rs", ".py", ".c", ".h", ".toml"}
# Nothing in these is linked.
UNLINKED = {"tests", "test", "examples", "benches", "fuzz", "doc", "docs", ".github"}

Crate = dict[str, Any]


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def linked_crates(target: str) -> list[Crate]:
    """`cargo metadata` alone would include crates that only tests, macros and unused features need."""
    selection = ["--package", "postroad", "--target", target, "--edges", "normal,no-proc-macro"]
    tree = output("cargo", "tree", "--locked", *selection, "--prefix", "none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    crates = json.loads(output("cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", target))["packages"]
    found = [crate for crate in crates if crate["source"] and (crate["name"], "v" + crate["version"]) in linked]
    return sorted(found, key=lambda crate: (crate["name"], crate["version"]))


def notices(crate: Crate) -> list[str]:
    """Includes subdirectories, where crates vendor third-party C code."""
    texts = []
    for folder, folders, files in os.walk(Path(crate["manifest_path"]).parent):
        folders[:] = sorted(set(folders) - UNLINKED)
        for path in (Path(folder, name) for name in sorted(files)):
            if (NOTICE.match(path.name) or path.parent.name == "LICENSES") and path.suffix not in SOURCE_ENDINGS:
                texts.append(path.read_text(encoding="utf-8", errors="replace").strip("\n"))
    return texts


def main() -> None:
    print("The program postroad contains the Rust crates below. Their source is published on crates.io.")
    print("Numbers in brackets refer to the licence files that a crate ships, which follow the list.")
    print("Where a crate ships none, the standard text of its licence applies, as given for the other crates.\n")
    # Texts that differ only in white space are printed once.
    texts: dict[str, tuple[int, str]] = {}
    for crate in linked_crates(sys.argv[1]):
        numbers = {texts.setdefault(" ".join(text.split()), (len(texts) + 1, text))[0] for text in notices(crate)}
        if not numbers and not crate["license"]:
            raise SystemExit(f"the crate {crate['name']} has no licence")
        authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
        terms = str(sorted(numbers)) if numbers else f"(copyright {authors})"
        print(f"{crate['name']} {crate['version']}: {crate['license'] or 'see'} {terms}")
    for number, text in texts.values():
        print(f"\n==== [{number}] ====\n\n{text}")


if __name__ == "__main__":
    main()
