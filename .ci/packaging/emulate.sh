#!/usr/bin/env bash
# Runs a static arm64 program and its child processes under QEMU. It needs root, mmdebstrap, and Linux 6.7 or later.
#
#   .ci/packaging/emulate.sh PROGRAM [ARGUMENT...]
set -euo pipefail

# Use Debian 13's QEMU, because Debian 12's is missing system calls that a node needs.
emulator=$HOME/.cache/postroad-qemu-aarch64
if [ ! -x "$emulator" ]; then
    work=$(mktemp --directory /var/tmp/postroad-qemu.XXXXXX)
    trap 'rm -rf "$work"' EXIT
    # Use this machine's mirror and apt settings.
    # shellcheck disable=SC2016 # apt expands the variable.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | awk 'NR == 1')
    apt-config dump Acquire >"$work/apt.conf"
    mmdebstrap --quiet --variant=extract --aptopt="$work/apt.conf" --include=qemu-user trixie "$work/system" \
        "${mirror:?apt knows no mirror of Debian here; run apt-get update}"
    install -D "$work/system/usr/bin/qemu-aarch64" "$emulator"
fi

# Emulate a common arm64 server CPU. QEMU's default has every extension and is slower.
export QEMU_CPU=neoverse-n1

# The kernel recognizes such a program by the machine type at byte 18. The rule applies only in this user namespace, so
# the host is unchanged. The O flag makes the kernel open the program for QEMU, because a supervisor starts its worker
# from a descriptor that is closed by then.
rule=":arm64:M:18:\\xb7\\x00::$emulator:OF"
# shellcheck disable=SC2016 # The inner shell expands these.
unshare --map-root-user --mount bash -ec 'mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    printf %s "$1" >/proc/sys/fs/binfmt_misc/register
    exec "${@:2}"' emulate "$rule" "$@"
