# shellcheck shell=sh
# Runs step $1 of `postroad setup` as root. Every step is safe to repeat.
set -eu
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 POSTROAD_CONTEXT=localhost
unset POSTROAD_CONFIG
umask 022
cd /
# A step that has started runs to completion, even if the connection is lost. The next run waits for the lock.
trap '' HUP INT PIPE
exec 9>>/run/postroad-setup.lock
if command -v flock >/dev/null; then flock -w 600 9; fi

configuration=/etc/postroad/postroad.toml
# This file exists from the time the configuration changes until the node runs with the new configuration.
pending=/etc/postroad/setup.pending
token=/etc/postroad/setup.token
# The path prefix for saved binaries. "$kept$RELEASE" is the host's binary from before the upgrade to RELEASE.
kept=/usr/local/lib/postroad/before-
new=
trap 'rm -f "$new"' EXIT

fail() { echo "$*" >&2; exit 1; }

# A lost connection looks like end of input, so check the size to detect truncation.
receive() {
    cat >"$new"
    [ "$(wc -c <"$new")" -eq "$1" ] || fail "the upload of $new is incomplete"
    sync "$new" 2>/dev/null || sync
}

# Captures the output, because a package manager must not write to a connection that may be closed.
quietly() { output=$("$@" 2>&1 </dev/null 9>&-) || fail "$(echo "$output" | tail -n 8)"; }

# Lets the node's user read the file $1, although other users cannot.
share_with_node() {
    user=$(systemctl show --value --property User postroad 2>/dev/null) || user=
    [ -n "$user" ] || user=$(stat -L --format %U /var/lib/postroad 2>/dev/null) || user=root
    group=$(id -g "$user" 2>/dev/null) || group=0
    if [ "$group" != 0 ]; then
        chmod g=r "$1"
        chgrp "$group" "$1"
    fi
}

# Receives $2 bytes into $new, the replacement for the configuration in $file, and checks it with the binary $1.
receive_configuration() {
    mkdir -p /etc/postroad
    file=$(readlink -f $configuration)
    new=$file.new
    # Preserve the file's owner and mode. Make a new file private, because passwords may be added to it.
    if [ -e "$file" ]; then cp -p "$file" "$new"; else (umask 077; : >"$new"); fi
    public=$(find "$new" -perm -004)
    chmod o-r "$new"
    receive "$2"
    # The package's file is world-readable, and must not stay so once it has alert URLs, which contain credentials.
    if [ -n "$public" ]; then
        if grep -Eq '^[^#]*(webhook|more_alertmanagers|mail_server|heartbeat)' "$new"; then
            share_with_node "$new"
        else
            chmod o+r "$new"
        fi
    fi
    quietly "$1" --config "$new" config check
}

apt_install() {
    quietly apt-get install --yes --no-remove -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold "$@"
}

install_packages() {
    if command -v apt-get >/dev/null; then
        # A new server spends a few minutes updating its package lists, and apt-get update does not wait for their lock.
        tries=60
        while apt-get update 2>&1 </dev/null 9>&- | grep -q '/var/lib/apt/lists/lock' && [ $tries -gt 0 ]; do
            tries=$((tries - 1))
            sleep 5
        done
        quietly apt-get update
        apt_install "$@"
    else
        quietly dnf install --assumeyes "$@"
    fi
}

step=$1
shift
case $step in
program)
    mkdir -p /usr/local/bin
    new=/usr/local/bin/.postroad.new
    receive "$1"
    chmod 755 $new
    quietly $new --version
    mv -f $new /usr/local/bin/postroad
    ;;
package)
    mkdir -p /var/cache
    new=/var/cache/postroad-setup.deb
    receive "$1"
    apt_install --reinstall --allow-downgrades --no-install-recommends $new
    ;;
docker)
    if [ $# -gt 0 ]; then install_packages "$@"; fi
    systemctl is-active --quiet docker.socket docker.service || quietly systemctl enable --now docker
    ;;
restic)
    # The package recommends FUSE, which backups do not need.
    if command -v apt-get >/dev/null; then set -- --no-install-recommends; fi
    install_packages "$@" restic
    ;;
exempt)
    # The package may have installed the file since the plan was made.
    [ ! -e "$1" ] || exit 0
    mkdir -p "${1%/*}"
    new=$1.new
    receive "$2"
    mv -f "$new" "$1"
    ;;
read)
    printf '\n@postroad configuration %s\n' "$([ ! -e $configuration ] || od -An -v -tx1 <$configuration | tr -d ' \n')"
    ;;
configure)
    receive_configuration "$1" "$2"
    : >$pending
    mv -f "$new" "$file"
    ;;
reconfigure)
    # Changes the configuration of a running node, and restores the previous file if the reload fails.
    receive_configuration "$1" "$2"
    if [ -e "$file" ]; then
        ln -f "$file" "$file.before-reload"
        trap 'mv -f "$file.before-reload" "$file"' EXIT
    else
        trap 'rm -f "$file"' EXIT
    fi
    mv -f "$new" "$file"
    quietly "$1" node reload
    trap 'rm -f "$file.before-reload"' EXIT
    ;;
token)
    mkdir -p /etc/postroad
    umask 077
    new=$token.new
    receive "$1"
    mv -f $new $token
    ;;
join)
    # Keep the token until the node has its certificate, because only a retry with the same token gets the same
    # response.
    program=$1
    shift
    quietly "$program" join --token-file $token "$@"
    rm -f $token
    ;;
start)
    program=$1
    shift
    : >$pending
    quietly "$program" service install "$@"
    quietly systemctl daemon-reload
    quietly systemctl enable postroad
    output=$(systemctl restart postroad 2>&1 9>&-) ||
        fail "$output
$(journalctl --unit postroad --lines 8 --output cat --no-pager 2>/dev/null)"
    rm -f $pending $token
    ;;
reload)
    quietly "$1" --config $configuration node reload
    rm -f $pending
    ;;
trust)
    # The node reads this configuration once and uses it until its next reload. The original is restored immediately.
    mkdir -p /etc/postroad
    file=$(readlink -f $configuration)
    new=$file.new
    if [ -e "$file" ]; then cp -p "$file" "$new"; fi
    receive "$2"
    if [ -e "$file" ]; then
        ln -f "$file" "$file.before-upgrade"
        trap 'mv -f "$file.before-upgrade" "$file"' EXIT
    else
        trap 'rm -f "$file"' EXIT
    fi
    mv -f "$new" "$file"
    quietly "$1" node reload
    ;;
keep)
    [ "$("$1" --version)" != "postroad $2" ] || exit 0
    mkdir -p ${kept%/*}
    new=${kept%/*}/new
    # A node identifies its host's binary by size and modification time, so every copy preserves that time.
    cp -p "$1" "$new"
    sync "$new" 2>/dev/null || sync
    rm -f "$kept"*
    mv "$new" "$kept$2"
    ;;
put-back)
    new=${1%/*}/.postroad.new
    cp -p "$kept$2" "$new"
    sync "$new" 2>/dev/null || sync
    mv -f "$new" "$1"
    # If the node has since switched to its host's binary, it must return to the update's binary, which can roll back.
    main=$(systemctl show --value --property MainPID postroad)
    if [ "$main" != 0 ] && ! readlink "/proc/$main/exe" | grep -q /releases/; then quietly "$1" node reload; fi
    rm "$kept$2"
    ;;
alone)
    program=$1
    shift
    quietly systemctl stop postroad
    # Always start the node again. If the recovery is rejected, the node is unchanged.
    trap 'systemctl start postroad >/dev/null 2>&1 9>&- || true' EXIT
    quietly "$program" control recover --yes "$@"
    quietly systemctl start postroad
    ;;
backup)
    # The arguments are a restic command. Its variables arrive on stdin, because they must not appear in the process
    # list.
    while IFS= read -r variable; do export "${variable?}"; done
    new=$(mktemp)
    # Release the lock: this step does not change the host, so a corrected command need not wait for it. Newer versions
    # of restic retry a wrong address for 15 minutes. An index rebuild locks the repository despite --no-lock.
    exec 9>&-
    output=$(timeout 60 restic --no-cache --no-lock "$@" 2>&1 >"$new") ||
        fail "${output:-the backup location did not respond within 60 s}"
    printf '\n@postroad backup %s\n' "$(od -An -v -tx1 <"$new" | tr -d ' \n')"
    ;;
run)
    "$@"
    ;;
esac
