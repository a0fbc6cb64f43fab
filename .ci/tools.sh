# shellcheck shell=bash
# Installs the tools that CI needs.

# The required Debian packages, as "file-or-command package". Only the missing ones are installed.
needed=(
    'cc gcc'
    '/usr/include/stdio.h libc6-dev'
    '/usr/lib/postgresql/15/bin/postgres postgresql-15'
    '/usr/bin/psql postgresql-client-15'
    'patroni patroni'
    'etcd etcd-server'
    'openssl openssl'
    'systemd-analyze systemd'
    'ip iproute2'
    'mariadbd mariadb-server'
    'mariadb mariadb-client'
    '/usr/lib/galera/libgalera_smm.so galera-4'
    'rsync rsync'
    'minisign minisign'
    'age age'
    'restic restic'
    'haproxy haproxy'
    'redis-server redis-server'
    'nginx nginx'
    'gunicorn gunicorn'
    'prlimit util-linux'
    'chromium chromium'
    'chromedriver chromium-driver'
    'tmux tmux'
    '/usr/sbin/sshd openssh-server'
    'curl curl'
    'nghttp nghttp2-client'
    'pebble pebble'
    'dpkg-scanpackages dpkg-dev'
    'wrk wrk'
    '/usr/share/doc/python3-grpcio python3-grpcio'
    'socat socat'
    'script bsdutils'
    'dig bind9-dnsutils'
    '/usr/sbin/named bind9'
    'nft nftables'
    'shellcheck shellcheck'
    'pyflakes3 pyflakes3'
    '/usr/bin/mypy mypy'
    'promtool prometheus'
    'dockerd docker.io'
    'iptables iptables'
    '/usr/share/doc/busybox-static busybox-static'
)

install_packages() {
    local missing=() pair thing
    for pair in "${needed[@]}"; do
        thing=${pair%% *}
        [ -e "$thing" ] || command -v "$thing" >/dev/null || missing+=("${pair##* }")
    done
    if [ "${#missing[@]}" -eq 0 ]; then
        return
    fi
    if [ "$(id -u)" -ne 0 ]; then
        echo "missing: ${missing[*]}. Install them, or run this as root." >&2
        exit 1
    fi
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -q
    apt-get install -q -y --no-install-recommends "${missing[@]}"
}

# Uses the machine's toolchain. Cargo.toml specifies the required version.
check_rust() {
    export PATH="$HOME/.cargo/bin:$PATH"
    if ! cargo fmt --version >/dev/null 2>&1 || ! cargo clippy --version >/dev/null 2>&1; then
        echo "no Rust with rustfmt and clippy here; install $(sed -n 's/^rust-version = //p' Cargo.toml) or later" >&2
        exit 1
    fi
}

# Lets cargo build for another processor, such as aarch64. Its C compiler has to be installed.
provide_rust_target() {
    local processor=$1 triple=$1-unknown-linux-gnu version own
    local variables=CARGO_TARGET_${processor^^}_UNKNOWN_LINUX_GNU
    export "${variables}_LINKER=$processor-linux-gnu-gcc" "CC_${triple//-/_}=$processor-linux-gnu-gcc"
    if [ -d "$(rustc --print target-libdir --target "$triple")" ]; then
        return
    fi
    version=$(rustc --version | cut -d ' ' -f 2)
    own=$HOME/.cache/postroad-rust-$version
    if [ ! -d "$own/lib/rustlib/$triple" ]; then
        if command -v rustup >/dev/null && rustup target add "$triple"; then
            return
        elif ! command -v micromamba >/dev/null; then
            echo "no standard library of Rust for $triple here; install it, or micromamba, which then fetches its source" >&2
            exit 1
        fi
        echo "rustup has not added $triple, so its standard library is built from conda-forge's source" >&2
        build_standard_library "$triple" "$version" "$own"
    fi
    export "${variables}_RUSTFLAGS=--sysroot=$own"
}

# It gets its own sysroot, so that it is optimized for speed like rustup's, and Postroad needs no unstable flag.
build_standard_library() {
    local triple=$1 version=$2 own=$3
    if [ ! -d "$own/lib/rustlib/src" ]; then
        micromamba create --yes --quiet --no-deps --prefix "$own" --channel conda-forge "rust-src=$version"
    fi
    RUSTC_BOOTSTRAP=1 RUSTFLAGS='-Z force-unstable-if-unmarked -C debuginfo=0' cargo build --quiet --release --locked \
        --manifest-path "$own/lib/rustlib/src/rust/library/std/Cargo.toml" \
        --features backtrace,panic-unwind --target "$triple" --target-dir "$own/build"
    mkdir -p "$own/build/done/lib"
    cp "$own/build/$triple"/release/build/*/*/out/lib*.{rlib,rmeta} "$own/build/done/lib"
    mv "$own/build/done" "$own/lib/rustlib/$triple"
    rm -r "$own/build"
}

# The relays and clients that the media tests install need Python 3.12, which Debian 12 does not have.
provide_python() {
    local own=$HOME/.cache/postroad-python python
    for python in python3 python3.12 "${PYENV_ROOT:-$HOME/.pyenv}"/versions/3.12*/bin/python3 "$own/bin/python3"; do
        if "$python" -c 'import sys, ensurepip; assert sys.version_info >= (3, 12)' 2>/dev/null; then
            export POSTROAD_PYTHON=$python
            return
        fi
    done
    if ! command -v micromamba >/dev/null; then
        echo "no Python 3.12 with venv here; install it, or micromamba, which then does" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$own" --channel conda-forge python=3.12
    export POSTROAD_PYTHON=$own/bin/python3
}

# Debian has no MySQL.
provide_mysql() {
    export POSTROAD_MYSQL=${POSTROAD_MYSQL:-$HOME/.cache/postroad-mysql}
    if [ -x "$POSTROAD_MYSQL/bin/mysqld" ]; then
        return
    elif ! command -v micromamba >/dev/null; then
        echo "no MySQL here; set POSTROAD_MYSQL to the prefix of one, or install micromamba, which then fetches it" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$POSTROAD_MYSQL" --channel conda-forge mysql-server mysql-client
}

# Debian 12 has only the first version of Compose.
provide_compose() {
    local own=$HOME/.cache/postroad-compose
    export POSTROAD_COMPOSE=${POSTROAD_COMPOSE:-$own/bin/docker-compose}
    if [ -x "$POSTROAD_COMPOSE" ]; then
        return
    elif [ "$POSTROAD_COMPOSE" != "$own/bin/docker-compose" ] || ! command -v micromamba >/dev/null; then
        echo "no Compose at $POSTROAD_COMPOSE; set POSTROAD_COMPOSE to one, or unset it and install micromamba" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$own" --channel conda-forge docker-compose=5
}

# Debian has no S3 server, and its restic is old. This puts SeaweedFS's `weed` and `restic-newest` on the PATH.
provide_backup_tools() {
    local own=$HOME/.cache/postroad-backup-tools
    # Avoid the prefix's own `bin`, where a second `restic` could shadow the host's.
    export PATH="$PATH:$own/commands"
    if command -v weed >/dev/null && command -v restic-newest >/dev/null; then
        return
    elif ! command -v micromamba >/dev/null; then
        echo "no weed or no restic-newest here; put them on the PATH, or install micromamba, which then fetches them" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$own" --channel conda-forge seaweedfs restic
    mkdir -p "$own/commands"
    ln -sf ../bin/weed "$own/commands/weed"
    ln -sf ../bin/restic "$own/commands/restic-newest"
}

# Debian has no Traefik.
provide_traefik() {
    local own=$HOME/.cache/postroad-traefik
    export PATH="$PATH:$own/bin"
    if command -v traefik >/dev/null; then
        return
    elif ! command -v micromamba >/dev/null; then
        echo "traefik is missing; put it on the PATH, or install micromamba, which then fetches it" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$own" --channel conda-forge traefik
}

# Debian's Podman cannot change a restart policy.
provide_podman() {
    local own=$HOME/.cache/postroad-podman
    export PATH="$PATH:$own/commands"
    if command -v podman-newest >/dev/null; then
        return
    elif ! command -v micromamba >/dev/null; then
        echo "podman-newest is missing; put it on the PATH, or install micromamba, which then fetches it" >&2
        exit 1
    fi
    micromamba create --yes --quiet --prefix "$own" --channel conda-forge 'podman>=5.1' netavark
    mkdir -p "$own/commands"
    ln -sf ../bin/podman "$own/commands/podman-newest"
}

# Installed once, in the user's home. It runs for a second but takes minutes to build, so prefer a prebuilt binary.
provide_cargo_deny() {
    local own=$HOME/.cache/postroad-cargo-deny
    export PATH="$PATH:$own/bin"
    if command -v cargo-deny >/dev/null; then
        return
    elif command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$own" --channel conda-forge cargo-deny=0.19
    else
        CARGO_PROFILE_DEV_DEBUG=0 cargo install cargo-deny --debug --locked --version 0.20.2
    fi
}

# Uses the machine's Node.js, whose required version is in .ci/eslint/package.json. The packages are installed outside
# the repository, so that its checks do not see them.
provide_eslint() {
    export POSTROAD_ESLINT=$HOME/.cache/postroad-eslint
    if [ -d "$POSTROAD_ESLINT/node_modules" ] && diff --brief --exclude node_modules .ci/eslint "$POSTROAD_ESLINT"; then
        return
    elif ! command -v npm >/dev/null; then
        echo "npm is missing; install Node.js 26 or later" >&2
        exit 1
    fi
    mkdir -p "$POSTROAD_ESLINT"
    cp --recursive .ci/eslint/. "$POSTROAD_ESLINT"
    npm ci --prefix "$POSTROAD_ESLINT" --ignore-scripts --loglevel error
}
