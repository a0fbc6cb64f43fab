#!/bin/sh
# Stops every service that runs the packaged binary. During an upgrade they keep running.
set -e

if [ "$1" = remove ] && [ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ]; then
    # Stop all units in one request, so that systemd stops replicas before their node, and the node cannot restart them.
    set --
    for unit in $(systemctl list-units --plain --no-legend --full 'postroad*.service' | cut -d ' ' -f 1); do
        if systemctl show --property ExecStart "$unit" | grep -Eq 'path=(/usr)?/bin/postroad '; then
            set -- "$@" "$unit"
        fi
    done
    [ "$#" -eq 0 ] || deb-systemd-invoke stop "$@" >/dev/null || true

    # Docker would keep restarting the container that protects the volumes of workloads from a prune.
    engine=$(sed -n 's/^ *engine *= *.\(\/[^"'\'']*\).*/\1/p' /etc/postroad/postroad.toml 2>/dev/null) || true
    if [ -S "$engine" ] && command -v docker >/dev/null; then
        timeout 30 docker --host "unix://$engine" ps --all --quiet --filter label=postroad.holder |
            xargs --no-run-if-empty timeout 30 docker --host "unix://$engine" rm --force >/dev/null || true
    fi
fi
