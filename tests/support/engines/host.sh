#!/bin/bash
# Boots a host for a container engine. Run it as root: host.sh DIRECTORY NETWORK SWITCH unified|machine
#
# The host runs in the network namespace NETWORK, and has its own /run, boot id and cgroup tree. DIRECTORY/enter runs a
# program on it. This script prints the PID of a process on the host, waits for a line on stdin, and then kills
# everything on the host. EOF without a line means that the test was killed. In that case, the script also removes
# DIRECTORY and the namespaces NETWORK and SWITCH.
set -euo pipefail

outside() {
    directory=$1 network=$2 switch=$3 is_abandoned=yes
    local hierarchies=() controllers own group
    groups=("$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/$network")
    while [ "$4" = machine ] && IFS=: read -r _ controllers own; do
        if [[ ,$controllers, =~ ,(cpu|devices|freezer|memory|pids), ]]; then
            hierarchies+=("$controllers")
            groups+=("/sys/fs/cgroup/$controllers${own%/}/$network")
        fi
    done </proc/self/cgroup
    trap clean EXIT
    for group in "${groups[@]}"; do
        mkdir "$group" "$group/host"
    done
    (
        for group in "${groups[@]}"; do
            echo "$BASHPID" >"$group/cgroup.procs"
        done
        write_enter "$BASHPID"
        exec nsenter "--net=/run/netns/$network" unshare --cgroup --mount bash "$0" inside "${hierarchies[@]}"
    ) </dev/null &
    disown
    exec >/dev/null
    if read -r; then is_abandoned=; fi
}

# These variables point every client at this host's engine. Signals are reset to their defaults, because a container can
# inherit an ignored SIGHUP from a test run under `nohup`, and its shell then cannot trap that signal.
write_enter() {
    cat >"$directory/enter" <<END
#!/bin/sh
for group in ${groups[*]@Q}; do echo \$\$ >"\$group/host/cgroup.procs" || exit; done
export DOCKER_HOST=unix://${directory@Q}/docker.sock DOCKER_CONFIG=${directory@Q}/client
export PATH=${directory@Q}/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
exec nsenter --target $1 --cgroup --mount --net env --default-signal --chdir "\$PWD" "\$@"
END
    chmod +x "$directory/enter"
}

clean() {
    local group
    rm -f "$directory/enter"
    for group in "${groups[@]}"; do
        for _ in $(seq 600); do
            [ -d "$group" ] || break
            [ ! -e "$group/cgroup.kill" ] || echo 1 >"$group/cgroup.kill"
            # A container that is frozen under cgroup v1 cannot be killed.
            find "${groups[@]}" -name freezer.state -exec sh -c 'echo THAWED >"$0"' {} \; 2>/dev/null || true
            find "$group" -depth -type d -delete 2>/dev/null || sleep 0.05
        done
        [ ! -d "$group" ] || echo "could not remove $group" >&2
    done
    if [ -n "$is_abandoned" ]; then
        ip netns delete "$network" || true
        ip netns delete "$switch" 2>/dev/null || true
        rm -rf "$directory"
    fi
}

inside() {
    local unified=/sys/fs/cgroup controllers path
    umount --lazy /sys/fs/cgroup
    if [ "$#" -gt 0 ]; then
        unified=/sys/fs/cgroup/unified
        mount -t tmpfs -o mode=755 groups /sys/fs/cgroup
        mkdir "$unified"
    fi
    mount -t cgroup2 groups "$unified"
    for controllers; do
        mkdir "/sys/fs/cgroup/$controllers"
        mount -t cgroup -o "$controllers" groups "/sys/fs/cgroup/$controllers"
        echo "$$" >"/sys/fs/cgroup/$controllers/host/cgroup.procs"
    done
    # A cgroup that contains processes cannot delegate controllers to its children.
    echo "$$" >"$unified/host/cgroup.procs"
    sed -E 's/\w+/+&/g' "$unified/cgroup.controllers" >"$unified/cgroup.subtree_control"

    # The engines and their helpers have fixed paths here.
    for path in /run /dev/shm /etc/docker /etc/cni /var/lib/cni /var/lib/containers; do
        [ ! -d "$path" ] || mount -t tmpfs -o mode=755 own "$path"
    done
    cat /proc/sys/kernel/random/uuid >/run/boot-id
    mount --bind /run/boot-id /proc/sys/kernel/random/boot_id
    echo "$$"
    exec sleep infinity >/dev/null 2>&1
}

if [ "$1" = inside ]; then inside "${@:2}"; else outside "$@"; fi
