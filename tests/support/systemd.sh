#!/bin/bash
# Boots a host with a real systemd, for testing systemd units. Run it as root: systemd.sh PROGRAM
#
# The host has its own namespaces, and its files are a temporary overlay on this machine's. The only changes to this
# machine are one cgroup and one empty directory, and both are removed on exit. The script prints systemd's PID for
# nsenter. It runs until stdin is closed, so it also exits if the test is killed. datacenter.sh sources this file for
# its functions.
set -euo pipefail

outside() {
    local program=$1 unshare
    scratch=$(mktemp -d)
    group=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/postroad-test-${scratch##*.}
    trap clean EXIT
    mkdir "$group"
    (
        echo "$BASHPID" >"$group/cgroup.procs"
        exec unshare --cgroup --ipc --mount --net --pid --uts --fork --kill-child bash "$0" "$program" "$scratch"
    ) </dev/null >&2 &
    unshare=$!
    disown
    systemd_of "$unshare"
    cat >/dev/null
}

# Prints the pid of the systemd that this `unshare` starts.
systemd_of() {
    local unshare=$1 pid=
    until [ -n "$pid" ] && [ "$(cat "/proc/$pid/comm")" = systemd ]; do
        sleep 0.05
        pid=$(tr -d ' ' <"/proc/$unshare/task/$unshare/children")
    done
    echo "$pid"
}

clean() {
    rmdir "$scratch" || true
    remove_group "$group"
}

# Kills all processes in a cgroup, and removes it.
remove_group() {
    [ -d "$1" ] || return 0
    for _ in $(seq 600); do
        echo 1 >"$1/cgroup.kill"
        find "$1" -depth -type d -delete 2>/dev/null && return
        sleep 0.05
    done
    echo "could not remove $1" >&2
    exit 1
}

inside() {
    local program=$1 layers=$2 root=$2/root
    mount -t tmpfs layers "$layers"
    mkdir "$layers/upper" "$layers/work" "$root"
    mount -t overlay files -o "lowerdir=/,upperdir=$layers/upper,workdir=$layers/work" "$root"
    for directory in tmp home srv; do
        mount -t tmpfs -o mode=755 "$directory" "$root/$directory"
    done
    chmod 1777 "$root/tmp"
    mount_kernel "$root"
    mkdir "$root/run/test"
    touch "$root/run/test/postroad"
    mount --bind -o ro "$program" "$root/run/test/postroad"
    enter_root "$root"
    remove_postroad
    remove_services
    printf '[Unit]\nWants=systemd-journald.service\n' >/etc/systemd/system/test.target
    ln -sf /run/test/postroad /usr/local/bin/postroad
    become_systemd test.target
}

# Mounts /dev, /run, /proc and /sys below a root.
mount_kernel() {
    local root=$1 directory device
    for directory in dev run; do
        mount -t tmpfs -o mode=755 "$directory" "$root/$directory"
    done
    for device in null zero full random urandom tty; do
        cp -a "/dev/$device" "$root/dev/"
    done
    mkdir "$root/dev/pts" "$root/dev/shm" "$root/run/whole-proc"
    mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 terminals "$root/dev/pts"
    ln -s pts/ptmx "$root/dev/ptmx"
    # Kernel settings are shared with this machine, so they are read-only. An unprivileged user can only mount /proc if
    # an unmasked /proc mount exists.
    mount -t proc proc "$root/proc"
    mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
    mount -t proc proc "$root/run/whole-proc"
    mount -t sysfs -o ro sysfs "$root/sys"
    mount -t cgroup2 groups "$root/sys/fs/cgroup"
}

# After this, this machine's file system is unreachable.
enter_root() {
    cd "$1"
    pivot_root . mnt
    umount --lazy /mnt
    cd /
    mount --make-rshared /
}

# Tests expect a host that has never had Postroad, but this machine may have it installed. Even a purged package leaves
# its user behind. Call it only after `enter_root`.
remove_postroad() {
    if [ -e /var/lib/dpkg/info/postroad.list ]; then dpkg --purge postroad; fi
    if getent passwd postroad >/dev/null; then userdel postroad; fi
    if getent group postroad >/dev/null; then groupdel postroad; fi
    rm -rf /etc/postroad /etc/needrestart/conf.d/postroad.conf /usr/bin/postroad /var/lib/postroad*
}

# Prevents this machine's services from starting. Call it only after `enter_root`.
remove_services() {
    rm -rf /etc/systemd/system/* /usr/lib/systemd/system/*.wants /usr/lib/systemd/system-generators /etc/fstab
    printf '[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=\n' >/etc/systemd/journald.conf
    ln -s /dev/null /etc/systemd/system/systemd-journald-audit.socket
}

# Processes on a host must not be able to access the kernel's clock, modules, log or power controls.
confined=(setpriv --bounding-set '-audit_control,-audit_read,-sys_boot,-sys_module,-sys_rawio,-sys_time,-syslog')

become_systemd() {
    exec env -i container=other "${confined[@]}" /lib/systemd/systemd "--unit=$1"
}

[ "${BASH_SOURCE[0]}" = "$0" ] || return 0
if [ "$$" -eq 1 ]; then inside "$@"; else outside "$@"; fi
