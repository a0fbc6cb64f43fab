#!/bin/bash
# Creates empty servers and an operator's laptop on a private network. Run it as root:
#
#     POSTROAD_COMPOSE=PATH datacenter.sh start DIRECTORY PROGRAM [SERVERS]
#
# Each host has its own disk, systemd, and Docker with Compose. The servers (three by default) have sshd but no
# Postroad. The laptop has PROGRAM as `postroad`, the `busybox` image, and a key for these users on each server: root,
# admin (sudo), careful (sudo with the password "careful") and guest (no sudo). Pebble responds under the host name of
# Let's Encrypt, and shop.example.org resolves to the first three servers. There is no route to the outside.
#
# The hosts run this machine's system. If POSTROAD_SERVER_ROOT is a directory from .ci/server-root, the servers run that
# system instead, and have no Docker until `postroad setup` installs it.
#
# The script prints "up", and runs until its standard input is closed. It removes everything when it exits or is killed.
# On this machine, it changes only one cgroup and DIRECTORY, which must not exist yet. While it runs:
#
#     DIRECTORY/ctl on [USER@]HOST [COMMAND...]    as root on a server, and as alex on the laptop
#     DIRECTORY/ctl off HOST                       cuts the power
#     DIRECTORY/ctl silence HOST                   cuts the power, and silently drops packets to the host
#     DIRECTORY/ctl boot HOST                      boots from the same disk, and waits for sshd and Docker
#     DIRECTORY/ctl cable HOST up|down
#     DIRECTORY/ctl dns NAME [HOST...]             sets the A records of a name
#     DIRECTORY/ctl address HOST
#     DIRECTORY/ctl end
set -euo pipefail
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
umask 022
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/support/systemd.sh
. "$here/systemd.sh"

all_servers=(ams-1 fra-1 par-1 lon-1 waw-1 mad-1 osl-1 vie-1)
# An address range reserved for documentation. The first address belongs to the switch, where DNS and Pebble listen.
network=203.0.113
authority=acme-v02.api.letsencrypt.org

fail() {
    echo "$*" >&2
    exit 1
}

# Repeats a command until it succeeds, with a timeout that is long enough for a busy machine.
await() {
    local deadline=$((SECONDS + 180))
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for: $*"
        sleep 0.2
    done
}

address() {
    local index
    for index in "${!all_servers[@]}"; do
        [ "${all_servers[index]}" != "$1" ] || { echo "$network.$((index + 11))" && return; }
    done
    [ "$1" = laptop ] || fail "no host is named $1"
    echo "$network.100"
}

start() {
    local program count=${3:-3} servers host jobs=() job
    program=$(realpath -e "$2")
    [ -x "${POSTROAD_COMPOSE:-}" ] || fail 'POSTROAD_COMPOSE names no Compose tool'
    [[ $count =~ ^[1-8]$ ]] || fail 'there can be 1 to 8 servers'
    servers=("${all_servers[@]:0:count}")
    mkdir -m 700 "$1"
    # Use copies, so that editing these files does not affect a running datacenter.
    cp "$here/systemd.sh" "$1/"
    install "$0" "$1/ctl"
    here=$(realpath "$1")
    group=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/postroad-test-$(mktemp -u XXXXXXXXXX)
    echo "$group" >"$here/group"
    realpath -e "${POSTROAD_SERVER_ROOT:-/}" >"$here/server-root"
    # The remover runs in its own session, so it survives signals to our process group. It acts when the pipe closes.
    exec 9> >(exec setsid "$here/ctl" remove >&2)
    remover=$!
    trap 'exec 9>&-; wait "$remover"' EXIT
    mkdir "$group"
    {
        mkdir "$here/shared" "$here/switch"
        # Released binaries are stripped too, and symbols would be half of what is sent to each server.
        install --strip "$program" "$here/shared/postroad"
        cp "$POSTROAD_COMPOSE" "$here/shared/docker-compose"
        make_keys "${servers[@]}"
        start_switch
        dns shop.example.org "${servers[@]:0:3}"
        for host in laptop "${servers[@]}"; do
            mkdir "$here/$host"
            boot "$host" &
            jobs+=($!)
        done
        for job in "${jobs[@]}"; do
            wait "$job"
        done
        make_busybox | "$here/ctl" on laptop docker import --change 'CMD ["sh"]' - busybox:latest >/dev/null
    } 9>&- </dev/null >&2
    echo up
    while [ ! -e "$here/ended" ]; do
        # A status above 128 means that the read timed out.
        read -r -t 1 || [ $? -gt 128 ] || break
    done
}

end() {
    touch "$here/ended"
    await test ! -e "$here"
}

remove() {
    cat >/dev/null
    remove_group "$group"
    rm -rf --one-file-system "$here"
}

make_keys() (
    cd "$here/shared"
    ssh-keygen -q -t ed25519 -N '' -C alex@laptop -f id_ed25519
    echo "$(address laptop) laptop" >hosts
    for host; do
        ssh-keygen -q -t ed25519 -N '' -C '' -f "$host.key"
        echo "$host,$(address "$host") $(cat "$host.key.pub")" >>known_hosts
        echo "$(address "$host") $host" >>hosts
    done
    local request=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30)
    "${request[@]}" -subj /CN=datacenter -keyout ../switch/root.key -out roots.pem 2>/dev/null
    "${request[@]}" -subj "/CN=$authority" -CA roots.pem -CAkey ../switch/root.key -addext basicConstraints=CA:FALSE \
        -addext "subjectAltName=DNS:$authority,IP:$network.1" -keyout ../switch/key.pem -out ../switch/chain.pem 2>/dev/null
)

# Creates the files of a base image, because no registry is reachable.
make_busybox() (
    mkdir -p "$here"/shared/busybox/{bin,etc}
    cd "$here/shared/busybox"
    mkdir -m 1777 tmp
    cp /bin/busybox bin/
    bin/busybox --install bin
    tar --create .
)

# Starts `ctl` with these arguments in new namespaces, with its own cgroup and session. `$!` is the PID of `unshare`.
launch() {
    local name=$1
    shift
    mkdir "$group/$name"
    (
        echo "$BASHPID" >"$group/$name/cgroup.procs"
        exec setsid unshare --cgroup --ipc --mount --net --pid --uts --fork --kill-child "$here/ctl" "$@"
    ) </dev/null >>"$here/$name/log" 2>&1 &
    disown
}

on_switch() {
    nsenter "--net=/proc/$(cat "$here/switch/pid")/ns/net" env -i "PATH=$PATH" "$@"
}

start_switch() {
    launch switch be_switch
    echo "$!" >"$here/switch/pid"
    await test -e "$here/switch/wired"
    await on_switch curl --fail --cacert "$here/shared/roots.pem" "https://$network.1/directory"
    await on_switch curl "http://$network.1:8055/"
    on_switch curl --fail --silent --cacert "$here/shared/roots.pem" "https://$network.1:15000/roots/0" >"$here/switch/root"
    cat "$here/switch/root" >>"$here/shared/roots.pem"
    on_switch curl --fail --silent --data "{\"host\":\"$authority\",\"addresses\":[\"$network.1\"]}" "$network.1:8055/add-a"
}

be_switch() {
    cd "$here/switch"
    ip link set lo up
    ip link add lan address 02:00:00:00:00:01 up type bridge
    ip address add "$network.1/24" dev lan
    touch wired
    cat >pebble.json <<END
{ "pebble": { "listenAddress": "127.0.0.1:14000", "managementListenAddress": "$network.1:15000",
  "certificate": "chain.pem", "privateKey": "key.pem", "httpPort": 80, "tlsPort": 443 } }
END
    # Pebble serves its ACME directory at a different path than Let's Encrypt does.
    cat >nginx.conf <<END
user root; daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {
        listen 443 ssl; ssl_certificate chain.pem; ssl_certificate_key key.pem; proxy_set_header Host \$http_host;
        location = /directory { proxy_pass https://127.0.0.1:14000/dir; }
        location / { proxy_pass https://127.0.0.1:14000; }
    }
}
END
    env -i "PATH=$PATH" nginx -p "$PWD" -c nginx.conf -e stderr &
    env -i pebble-challtestsrv "-dns01=$network.1:53" "-management=$network.1:8055" -defaultIPv4= -defaultIPv6= \
        -http01= -https01= -tlsalpn01= &
    env -i PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config pebble.json -dnsserver "$network.1:53" &
    wait
}

dns() {
    local name=$1 host own
    on_switch curl --fail --silent --data "{\"host\":\"$name\"}" "$network.1:8055/clear-a"
    for host in "${@:2}"; do
        own=$(address "$host")
        on_switch curl --fail --silent --data "{\"host\":\"$name\",\"addresses\":[\"$own\"]}" "$network.1:8055/add-a"
    done
}

known() {
    address "$1" >/dev/null
    [ -d "$here/$1" ] || fail "this datacenter has no $1"
}

boot() {
    known "$1"
    ! grep -qs 'populated 1' "$group/$1/cgroup.events" || fail "$1 has power already"
    # A host that shut itself down leaves these behind.
    on_switch ip link delete "$1" 2>/dev/null || true
    remove_group "$group/$1"
    launch "$1" be_host "$1"
    # shellcheck disable=SC2064 # The log says why a host did not boot.
    trap "cat ${here@Q}/$1/log >&2" EXIT
    systemd_of "$!" >"$here/$1/pid"
    trap - EXIT
    await "$here/ctl" on "root@$1" systemctl is-active multi-user.target
}

off() {
    known "$1"
    [ -d "$group/$1" ] || fail "$1 has no power"
    # Disconnect the network first. Otherwise the host's kernel would tell the others that its connections have closed.
    on_switch ip link delete "$1"
    rm "$here/$1/pid"
    remove_group "$group/$1"
}

# Without a permanent ARP entry, the other hosts would learn within seconds that the address is gone.
silence() {
    local own other
    own=$(address "$1")
    for other in laptop "${all_servers[@]}"; do
        if [ "$other" = "$1" ] || [ ! -s "$here/$other/pid" ]; then continue; fi
        "$here/ctl" on "root@$other" ip neighbour replace "$own" dev eth0 nud permanent \
            lladdr "02:00:00:00:01:$(printf %02x "${own##*.}")"
    done
    off "$1"
}

cable() {
    known "$1"
    on_switch ip link set "$1" "$2"
}

on() {
    local host=${1#*@} user=root home=/root pid
    [ "$host" != laptop ] || user=alex
    [[ $1 != *@* ]] || user=${1%@*}
    [ "$user" = root ] || home=/home/$user
    shift
    known "$host"
    [ -s "$here/$host/pid" ] || fail "$host has no power"
    pid=$(cat "$here/$host/pid")
    grep -qx "$pid" "$group/$host/init.scope/cgroup.procs" || fail "$host does not run"
    echo "$$" >"$group/$host/init.scope/cgroup.procs"
    [ $# -gt 0 ] || set -- bash --login
    # A background job ignores Ctrl-C, and all of its children would inherit that.
    exec nsenter --all --target "$pid" "${confined[@]}" --reuid "$user" --regid "$user" --init-groups \
        env -i --default-signal --chdir "$home" "HOME=$home" "USER=$user" "LOGNAME=$user" SHELL=/bin/bash LANG=C.UTF-8 \
        "TERM=${TERM:-dumb}" "PATH=/usr/local/sbin:/usr/local/bin:$PATH" "$@"
}

# A disk exposes only this machine's system files: no home directories, no checkout, and no package sources.
make_disk() {
    local disk=$1 system=$2 path
    mkdir "$disk/upper" "$disk/work" "$disk/root" "$disk/docker" "$disk/containerd"
    [ "$system" = / ] || return 0
    for path in /* /.dockerenv /usr/local /usr/sbin/policy-rc.d /var/{backups,cache,log,tmp} /var/lib/{containerd,docker} \
        /etc/{docker,environment,hostname,hosts,machine-id,profile.d,resolv.conf,sudoers.d} /etc/ssh/{ssh_host_*,*_config.d} \
        /etc/apt/{apt.conf.d,auth.conf,auth.conf.d,sources.list,sources.list.d} /var/lib/apt/lists; do
        [[ ! $path =~ ^/(bin|etc|lib.*|sbin|usr|var)$ && -e $path ]] || continue
        mkdir -p "$disk/upper${path%/*}"
        # This is how an overlay marks a file as removed.
        mknod "$disk/upper$path" c 0 0
    done
}

be_host() {
    local host=$1 disk=$here/$1 root=$here/$1/root system=/ own switch is_new=
    [ "$$" -eq 1 ] || fail 'this is only for boot'
    own=$(address "$host")
    switch=/proc/$(cat "$here/switch/pid")/ns/net
    hostname "$host"
    ip link set lo up
    ip link add eth0 address "02:00:00:00:01:$(printf %02x "${own##*.}")" up type veth peer name "$host" netns "$switch"
    on_switch ip link set "$host" master lan up
    ip address add "$own/24" dev eth0
    ip route add default via "$network.1"

    [ "$host" = laptop ] || system=$(cat "$here/server-root")
    [ -d "$root" ] || { make_disk "$disk" "$system" && is_new=yes; }
    mount -t overlay disk -o "lowerdir=$system,upperdir=$disk/upper,workdir=$disk/work" "$root"
    mkdir -p "$root"/{dev,mnt,proc,run,sys,var/lib/{containerd,docker},usr/libexec/docker/cli-plugins}
    # Docker's own overlays cannot be stored on an overlay.
    mount --bind "$disk/docker" "$root/var/lib/docker"
    mount --bind "$disk/containerd" "$root/var/lib/containerd"
    # A test may have put the node's data directory there too, because the copier does not support overlays.
    if [ -d "$disk/docker/postroad" ]; then mount --bind "$disk/docker/postroad" "$root/var/lib/postroad"; fi
    mount_kernel "$root"
    mkdir -m 1777 "$root/run/lock"
    chmod 1777 "$root/dev/shm"
    # The network settings belong to this host alone, and Docker changes them.
    mount --bind "$root/run/whole-proc/sys/net" "$root/proc/sys/net"
    cat /proc/sys/kernel/random/uuid >"$root/run/boot-id"
    mount --bind "$root/run/boot-id" "$root/proc/sys/kernel/random/boot_id"
    if [ -n "$is_new" ]; then
        mkdir "$root/run/shared"
        mount --bind -o ro "$here/shared" "$root/run/shared"
    fi
    enter_root "$root"
    if [ -n "$is_new" ]; then
        install_system "$host"
        if [ "$host" = laptop ]; then install_laptop; else install_server "$host"; fi
        umount /run/shared
        rmdir /run/shared
    fi
    become_systemd multi-user.target
}

install_system() {
    remove_postroad
    remove_services
    mkdir -p /home /opt /srv /usr/local/{bin,sbin} /var/{cache,log,lib/apt/lists} /etc/{docker,sudoers.d} \
        /etc/ssh/ssh{,d}_config.d /etc/apt/{apt.conf.d,sources.list.d}
    install -d -m 1777 /tmp /var/tmp
    install -d -m 700 /root
    touch /etc/environment
    echo "$1" >/etc/hostname
    tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
    # As on Debian, a host's own name resolves to loopback.
    { printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$1" && grep -v " $1$" /run/shared/hosts; } >/etc/hosts
    echo "nameserver $network.1" >/etc/resolv.conf
    cat /run/shared/roots.pem >>/etc/ssl/certs/ca-certificates.crt
    # A systemd user manager for each login would cost more than everything else.
    sed -i /pam_systemd/d /etc/pam.d/common-session
    systemctl --quiet --root / add-wants multi-user.target systemd-journald.service dbus.socket
    if command -v dockerd >/dev/null; then
        cp /run/shared/docker-compose /usr/libexec/docker/cli-plugins/
        systemctl --quiet --root / add-wants multi-user.target docker.service
    fi
}

install_laptop() {
    useradd --create-home --shell /bin/bash --user-group --groups docker alex
    install -d -o alex -g alex -m 700 /home/alex/.ssh
    install -o alex -g alex -m 600 /run/shared/{id_ed25519,id_ed25519.pub,known_hosts} /home/alex/.ssh/
    install /run/shared/postroad /usr/local/bin/
}

install_server() {
    local user home
    install -m 600 "/run/shared/$1.key" /etc/ssh/ssh_host_ed25519_key
    for user in admin careful guest; do
        useradd --create-home --shell /bin/bash --user-group "$user"
    done
    for user in root admin careful guest; do
        home=$(getent passwd "$user" | cut -d: -f6)
        install -d -o "$user" -g "$user" -m 700 "$home/.ssh"
        install -o "$user" -g "$user" -m 600 /run/shared/id_ed25519.pub "$home/.ssh/authorized_keys"
    done
    usermod --password "$(openssl passwd -6 careful)" careful
    printf 'admin ALL=(ALL:ALL) NOPASSWD: ALL\ncareful ALL=(ALL:ALL) ALL\n' >/etc/sudoers.d/users
    chmod 440 /etc/sudoers.d/users
    systemctl --quiet --root / add-wants multi-user.target ssh.service ufw.service
}

case ${1:-} in
    start) [ $# -ge 3 ] || fail 'usage: datacenter.sh start DIRECTORY PROGRAM [SERVERS]' ;;
    on | off | silence | boot | cable | dns | address | end | remove | be_switch | be_host) group=$(cat "$here/group") ;;
    *) fail "$(sed -n '2,/^set /s/^# \?//p' "$0")" ;;
esac
"$@"
