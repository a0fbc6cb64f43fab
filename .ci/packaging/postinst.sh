#!/bin/sh
# The service is neither enabled nor started: a node has nothing to do before `postroad init` or `postroad join`.
set -e

config=/etc/postroad/postroad.toml

# Only for queries. Changes to a unit go through deb-systemd-invoke, which respects the host's policy.
property_of() { systemctl show --value --property "$2" "$1"; }

# Only a supervisor sets this text.
status_of() { property_of "$1" StatusText; }

# A reload is only a signal, so wait for the result. The host's policy may also have blocked the signal.
reload() {
    before=$(status_of "$1")
    deb-systemd-invoke reload "$1" >/dev/null || true
    for _ in $(seq 15); do
        [ "$(status_of "$1")" = "$before" ] || break
        sleep 0.2
    done
    for _ in $(seq 450); do
        status_of "$1" | grep -q 'reload is under way' || break
        sleep 0.2
    done
    if status_of "$1" | grep -q reload; then
        echo "Warning: $1 has not completed its reload, and may still run the previous program."
        echo "For the reason: journalctl -u $1; to try again: systemctl reload $1"
    fi
}

if [ "$1" = configure ]; then
    getent passwd postroad >/dev/null ||
        adduser --system --group --quiet --home /nonexistent --no-create-home postroad
    # Passwords may be added to the file. Keep any override that the administrator set.
    if ! dpkg-statoverride --list "$config" >/dev/null; then
        dpkg-statoverride --update --add root "$(id -gn postroad)" 0640 "$config"
    fi
fi

# Records the links that `systemctl enable` makes, so that a purge removes them.
deb-systemd-helper update-state postroad.service >/dev/null || true

if [ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ]; then
    systemctl --system daemon-reload >/dev/null || true
    for unit in $(systemctl list-units --plain --no-legend --full 'postroad*.service' | cut -d ' ' -f 1); do
        [ "$1" = configure ] || break
        # A custom unit may run a different copy of the binary.
        property_of "$unit" ExecStart | grep -Eq 'path=(/usr)?/bin/postroad ' || continue
        # Only a supervisor can switch binaries without closing connections.
        if systemctl is-active --quiet "$unit" && status_of "$unit" | grep -q '^Worker '; then
            reload "$unit"
        elif [ "$unit" = postroad.service ]; then
            deb-systemd-invoke try-restart "$unit" >/dev/null || true
        fi
    done
fi

if [ "$1" = configure ] && [ -z "${2:-}" ] && [ ! -e /var/lib/postroad ]; then
    echo 'Next, as root: create a cluster (postroad init --help) or join one (postroad join --help).'
    echo 'Then start the node: systemctl enable --now postroad'
fi
