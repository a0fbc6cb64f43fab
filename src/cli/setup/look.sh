# shellcheck shell=sh
# Reports facts about this host without changing anything. The arguments are the dynamic loaders that the binaries need.
# Each fact is prefixed with a marker, because a login shell may print its own output.
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export LC_ALL=C POSTROAD_CONTEXT=localhost
unset POSTROAD_CONFIG
exec </dev/null
fact() { printf '\n@postroad %s\n' "$*"; }
has() { command -v "$1" >/dev/null 2>&1; }
hex() { od -An -v -tx1 | tr -d ' \n'; }

fact uid "$(id -u)"
# A step from an interrupted run may still be running.
if [ -e /run/postroad-setup.lock ] && has flock; then flock -w 600 /run/postroad-setup.lock true; fi

fact system "$(uname -s)"
fact machine "$(uname -m)"
fact kernel "$(uname -r)"
grep -qs ' - cgroup2 ' /proc/self/mountinfo && fact cgroup2
fact hostname "$(uname -n)"
fact boot "$(cat /proc/sys/kernel/random/boot_id 2>/dev/null)"
fact processes "$(readlink /proc/self/ns/pid 2>/dev/null)"
fact glibc "$(getconf GNU_LIBC_VERSION 2>/dev/null)"
for loader; do [ -e "$loader" ] || fact lacks-loader "$loader"; done
[ -d /run/systemd/system ] && fact systemd
[ -r /etc/os-release ] && (. /etc/os-release; fact distribution "$ID"; fact release "$VERSION_ID")
has apt-get && fact apt
# Fedora 44 and later have only the last of these files.
for file in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/ca-bundle.pem \
    /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem; do
    [ -s $file ] && fact authorities
done
for address in $(hostname -I 2>/dev/null ||
    ip -o address show scope global 2>/dev/null | sed 's/.* inet6* \([^ /]*\).*/\1/'); do
    fact address "$address"
done
# Addresses do not show whether a host can use IPv4, because Docker's bridge always has one.
grep -qsE '^[^[:space:]]+[[:space:]]+00000000[[:space:]]' /proc/net/route || fact lacks-ipv4-route

for protocol in tcp udp; do
    # shellcheck disable=SC2013 # Each line is one word.
    for port in $(cat /proc/net/$protocol /proc/net/${protocol}6 2>/dev/null |
        sed -n 's/^ *[0-9]*: [0-9A-F]*:\([0-9A-F]*\) 0*:0000 .*/\1/p' | sort -u); do
        fact $protocol "$port"
    done
done
ss -lntup 2>/dev/null | sed -n 's/^\([a-z]*\) .*:\([0-9][0-9]*\) .*users:(("\([^"]*\)".*/@postroad holder \1 \2 \3/p'
if has ufw && ufw status 2>/dev/null | grep -q '^Status: active'; then fact ufw; fi
systemctl is-active --quiet firewalld 2>/dev/null && fact firewalld
# Ignore rules that block specific senders, such as fail2ban's, because they close no port. Also ignore the empty chains
# that a stopped ufw leaves behind.
for tool in iptables ip6tables; do
    $tool -w 5 -S INPUT 2>/dev/null | grep -vE -e ' -j (ACCEPT|LOG|f2b-|ufw)' -e '[^!] -s |--match-set' |
        grep -qE '^-P INPUT DROP| -[jg] ' && fact $tool
done
nft list chains 2>/dev/null | while read -r kind first second rest; do
    case "$kind $first $second $rest" in
    "table "*) family=$first table=$second ;;
    "chain "*) chain=$first ;;
    "type filter hook input "*)
        # Skip the chains of firewalld and iptables, which must be changed with those tools.
        case "$family $table $chain" in
        "inet firewalld "* | "arp "* | "bridge "*) continue ;;
        ip*" INPUT")
            [ "$family" != inet ] && iptables -V 2>&1 | grep -q nf_tables &&
                iptables -S INPUT >/dev/null 2>&1 && continue
            ;;
        esac
        nft list chain "$family" "$table" "$chain" 2>/dev/null | grep -v 'saddr [^!]' |
            grep -qwE 'drop|reject|jump|goto' && fact nftables "$family $table $chain"
        ;;
    esac
done

# The socket file remains after the engine has stopped.
if [ -S /run/docker.sock ] &&
    { ! systemctl cat docker >/dev/null 2>&1 || systemctl is-active --quiet docker.socket docker.service; }; then
    fact docker-socket
fi
# The snap's engine is running, or it is the only engine that is installed.
if systemctl is-active --quiet snap.docker.dockerd 2>/dev/null; then fact docker-snap; fi
for process in $(pidof dockerd 2>/dev/null); do
    case $(readlink "/proc/$process/exe") in /snap/* | /var/lib/snapd/*) fact docker-snap ;; esac
done
case $(command -v dockerd) in
"" | */snap/bin/*) if [ -e /snap/bin/docker ] || [ -e /var/lib/snapd/snap/bin/docker ]; then fact docker-snap; fi ;;
esac
[ "$(getenforce 2>/dev/null)" = Enforcing ] && fact selinux
has dockerd && fact dockerd "$(dockerd --version 2>/dev/null)"
for package in docker.io docker-ce moby-engine; do
    if dpkg -s $package 2>/dev/null | grep -q '^Status: .* installed' || rpm -q $package >/dev/null 2>&1; then
        fact docker-package $package
    fi
done
for directory in ~root/.docker /usr/local/lib/docker /usr/local/libexec/docker /usr/lib/docker /usr/libexec/docker; do
    compose=$directory/cli-plugins/docker-compose
    [ -f "$compose" ] && break
    compose=$(command -v docker-compose)
done
[ -n "$compose" ] && fact compose "$("$compose" version --short 2>/dev/null)"
has restic && fact restic "$(restic version 2>/dev/null)"

[ -e /etc/postroad/postroad.toml ] && fact configuration "$(hex </etc/postroad/postroad.toml)"
[ -e /etc/needrestart/conf.d/postroad.conf ] || fact lacks-exemption
[ -e /etc/postroad/setup.pending ] && fact pending
[ -s /etc/postroad/setup.token ] && fact token
[ -n "$(ls -A /var/lib/postroad 2>/dev/null)" ] && fact data
[ -e /etc/systemd/system/postroad.service ] &&
    fact unit "$(sed -n 's/^ExecStart=//p' /etc/systemd/system/postroad.service | head -n 1)"
systemctl is-active --quiet postroad 2>/dev/null && fact active
systemctl list-units --state active --no-legend 'postroad-keeper@*' 2>/dev/null | grep -q . && fact keepers
systemctl is-enabled --quiet postroad 2>/dev/null && fact enabled
# During a reload, the supervisor may report a release that it has not committed to yet.
fact node-release "$(systemctl show --value --property StatusText postroad 2>/dev/null |
    sed -n '/under way/d; s/^Worker [0-9]* runs release \([^; ]*\).*/\1/p')"
for kept in /usr/local/lib/postroad/before-*; do [ -f "$kept" ] && fact kept "${kept##*/before-}"; done
for program in /usr/local/bin/postroad /usr/bin/postroad; do
    [ -x $program ] || continue
    fact program $program
    fact host-release "$($program --version 2>/dev/null | cut -d ' ' -f 2)"
    fact digest "$(sha256sum <$program)"
    if $program service inspect --help >/dev/null 2>&1; then
        fact inspection "$($program --json service inspect 2>/dev/null | hex)"
    else
        fact status "$($program --json status 2>/dev/null | hex)"
    fi
    break
done
fact end
