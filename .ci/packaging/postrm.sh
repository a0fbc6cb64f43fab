#!/bin/sh
# A purge keeps the data and the user that owns it, because a node's keys and a control node's log cannot be recreated.
set -e

if [ "$1" = purge ]; then
    if command -v deb-systemd-helper >/dev/null; then
        deb-systemd-helper purge postroad.service >/dev/null || true
    fi
    dpkg-statoverride --quiet --remove /etc/postroad/postroad.toml || true
    for data in /var/lib/postroad /var/lib/postroad-balancer*; do
        [ ! -d "$data" ] || echo "Kept the keys and data in $data. Your projects may have files in its mounts/."
    done
    for unit in /etc/systemd/system/postroad*.service /etc/systemd/system/postroad*.socket; do
        [ ! -f "$unit" ] || echo "Kept $unit, which does not belong to the package."
    done
fi

if [ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ]; then
    systemctl --system daemon-reload >/dev/null || true
fi
