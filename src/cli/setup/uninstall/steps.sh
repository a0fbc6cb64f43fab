# shellcheck shell=sh
# Runs step $1 of `postroad uninstall` as root, under the same lock as setup's steps. Every step is safe to repeat.
set -eu
unset COMPOSE_FILE COMPOSE_PROJECT_NAME
# Contains one file for each project that will run on this host, with its directory and the services to start.
marks=/etc/postroad/uninstall
# Records that all workloads have stopped. The cluster cannot confirm that once some of its nodes are removed.
leaving=/etc/postroad/uninstall.leaving
program=
for path in /usr/bin/postroad /usr/local/bin/postroad; do
    [ ! -x $path ] || program=$path
done

fact() { printf '\n@postroad %s\n' "$*"; }
fail() { echo "$*" >&2; exit 1; }
quietly() { output=$("$@" 2>&1 </dev/null 9>&-) || fail "$(echo "$output" | tail -n 8)"; }
has_unit() { systemctl cat "$1" >/dev/null 2>&1; }

find_compose() {
    engine=$(sed -n 's/^ *engine *= *.\(\/[^"'\'']*\).*/\1/p' /etc/postroad/postroad.toml 2>/dev/null) || true
    [ -z "$engine" ] || export DOCKER_HOST="unix://$engine"
    command -v docker >/dev/null || fail 'the docker CLI is not installed'
    compose=docker-compose
    if docker compose version >/dev/null 2>&1; then compose='docker compose'; fi
}

step=$1
shift
case $step in
look)
    [ ! -e $leaving ] || fact leaving
    for mark in "$marks"/*; do
        [ ! -f "$mark" ] || fact mark "${mark##*/}"
    done
    ;;
unmark)
    rm -f "$marks/$1"
    sync
    ;;
mark)
    name=$1
    directory=${2%/*}
    shift 2
    cd "$directory"
    # The node restarted these services regardless of their restart policies. This policy makes Docker start them at
    # boot.
    { echo 'services:'; printf '  "%s": { restart: unless-stopped }\n' "$@"; } >compose.override.yaml
    find_compose
    # Hide Compose's error message, because it could quote a password.
    $compose config --quiet >/dev/null 2>&1 || fail "$compose config failed in $directory"
    mkdir -p $marks
    printf '%s\n' "$directory" "$*" >$marks/.new
    sync
    mv -f $marks/.new "$marks/$name"
    sync
    ;;
leave)
    mkdir -p /etc/postroad
    : >$leaving
    sync
    if has_unit postroad.service; then
        quietly systemctl disable postroad.service
        quietly systemctl stop postroad.service 'postroad-keeper@*.service'
    fi
    # Without its keys, the node can never run again. This fails while the node is running outside systemd.
    if [ -n "$program" ] && ! output=$("$program" --json leave --forget 2>&1); then
        echo "$output" | grep -q '"NODE_LEFT"' || fail "$output"
    fi
    ;;
start)
    { read -r directory; read -r services; } <"$marks/$1"
    trap '[ $? -eq 0 ] || echo "The project is in $directory. To leave it stopped, delete $marks/$1" >&2' EXIT
    cd "$directory"
    find_compose
    project=$(sed -n 's/^  "name": "\([^"]*\)".*/\1/p' compose.yaml)
    places=$(docker ps --filter "label=com.docker.compose.project=$project" \
        --format 'in {{.Label "com.docker.compose.project.working_dir"}}')
    if [ -n "$places" ] && echo "$places" | grep -qvxF "in $directory"; then
        fail "another project named $project is already running on this host; change the name in compose.yaml"
    fi
    # These containers cannot start without their gate directory. Their volumes are kept, and Docker does not remove a
    # running container.
    owner=$(cat ../../engine/owner)
    gated=$(docker ps --all --quiet --filter "label=postroad.owner=$owner" --filter "label=postroad.workload=$1")
    for container in $gated; do quietly docker rm "$container"; done
    # Docker may have been started at boot only by the node's connection to its socket.
    if has_unit docker.service; then quietly systemctl enable docker.service; fi
    # The timeout matches how long services wait for each other under a node.
    # shellcheck disable=SC2086 # Both are lists of plain words.
    quietly timeout 600 $compose up --detach --no-deps $services
    sync
    rm -f "$marks/$1"
    fact directory "$directory"
    ;;
remove)
    if [ -n "$program" ] && [ -e /etc/systemd/system/postroad.service ]; then
        quietly "$program" service remove --yes
    fi
    if ls /etc/systemd/system/postroad-database-balancer*.service >/dev/null 2>&1; then
        fact balancer
    else
        if dpkg -S /usr/bin/postroad >/dev/null 2>&1; then
            quietly env DEBIAN_FRONTEND=noninteractive apt-get remove --yes -o DPkg::Lock::Timeout=300 postroad
        fi
        rm -f /usr/local/bin/postroad /usr/bin/postroad /usr/local/lib/postroad/before-*
        rmdir /usr/local/lib/postroad 2>/dev/null || true
        # The package's copy is left to `apt purge`, because dpkg does not reinstall a deleted configuration file.
        exemption=/etc/needrestart/conf.d/postroad.conf
        if [ -e $exemption ] && ! dpkg -S $exemption >/dev/null 2>&1; then
            rm $exemption
            rmdir /etc/needrestart/conf.d /etc/needrestart 2>/dev/null || true
        fi
    fi
    quietly systemctl daemon-reload
    rm -rf $marks $leaving
    ;;
esac
