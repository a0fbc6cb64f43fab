# shellcheck shell=bash
# The release tier: the slow tests of each area, and the checks of a release. `.ci/run release` sources this file.
# shellcheck disable=SC2154 # .ci/run sets the variables that this file does not.

# Oldest first. The last one is the previous release.
releases=(eb353e5 ce361c7 28d9111 982b678 154e8255 af87fb28)
# The parts of the release tier: the areas in .ci/areas, and then the checks that have a function `release_NAME`.
areas=(balancers cluster containers data health ingress links setup upgrades workloads)
checks=(simulation engines packages fuzz newcomer weigh)
# Optimized nodes need less CPU time.
e2e_threads=10
# The simulation runs five times as fast with this profile.
options=(--workspace --locked --profile optimized)
built=$target/optimized

# Builds and caches an earlier commit's binary. Apart from the cryptography, most of it is unoptimized, because the
# tests mostly wait.
build_release() {
    local commit=$1 source=$target/releases/source
    [ -x "$POSTROAD_RELEASES/postroad-$commit" ] && return
    rm -rf "$source"
    mkdir -p "$source" "$POSTROAD_RELEASES"
    # Use the current time as the mtime, because cargo treats files older than its last build as unchanged.
    git archive "$commit" | tar --extract --touch --directory "$source"
    CARGO_INCREMENTAL=0 cargo build --manifest-path "$source/Cargo.toml" --target-dir "$target/releases/build" --locked --quiet \
        --bin postroad --config 'profile.dev.debug=false' --config 'profile.dev.package."*".opt-level=0' \
        --config 'profile.dev.opt-level=0' --config 'profile.dev.package.ring.opt-level=2'
    cp "$target/releases/build/debug/postroad" "$POSTROAD_RELEASES/postroad-$commit"
}

install_release_packages() {
    step 'tools'
    install_packages
    # shellcheck disable=SC2034 # install_packages reads it.
    needed=('c++ g++' 'lintian lintian' 'mmdebstrap mmdebstrap' 'readelf binutils' 'podman podman' 'docker-registry docker-registry'
        '/usr/bin/time time' 'pgbouncer pgbouncer' '/usr/share/doc/python3-django python3-django'
        '/usr/share/doc/python3-socketio python3-socketio' '/usr/share/doc/python3-requests python3-requests'
        'sudo sudo' 'ufw ufw' 'dbus-daemon dbus' 'poweroff systemd-sysv'
        'caddy caddy' 'patchelf patchelf' 'mkfs.ext4 e2fsprogs' 'losetup mount' '/usr/share/doc/python3-psycopg2 python3-psycopg2'
        '/usr/share/doc/python3-pymysql python3-pymysql' '/usr/share/doc/python3-redis python3-redis')
    install_packages
}

# Installs and builds what the slow tests need. After the first run, everything is cached.
prepare_tests() {
    provide_python
    provide_compose
    provide_mysql
    provide_backup_tools
    provide_traefik
    provide_podman
    if [ -z "${POSTROAD_NEWER_ENGINE:-}" ]; then
        .ci/newer-engine "$target/newer-engine"
        export POSTROAD_NEWER_ENGINE=$target/newer-engine/programs
    fi
    export POSTROAD_RELEASES=${POSTROAD_RELEASES:-$target/releases}
    local commit
    for commit in "${releases[@]}"; do
        step "the program of $commit"
        build_release "$commit"
    done
    step 'build'
    cargo test "${options[@]}" --no-run --quiet "${slow_programs[@]}"
}

# Runs the tests that one test binary has in `$area`. Further arguments go to the test harness.
run_area_tests() {
    local program=$1 modules names
    modules=$(awk -v area="$area" -v program="$program" \
        '$1 == area && $2 == program { for (i = 3; i <= NF; i++) print $i }' .ci/areas | paste --serial --delimiters '|')
    if [ -z "$modules" ]; then
        return
    fi
    step "$area: $program"
    # The harness matches a filter anywhere in a name, so `data` would also select tests of other modules.
    names=$(cargo test "${options[@]}" --quiet --test "$program" -- --list | sed -n 's/: test$//p' | grep -E "^($modules)(::|$)")
    # shellcheck disable=SC2086 # Each name is one word.
    run_tests --test "$program" -- "${@:2}" --exact $names
}

# These run in virtual time, so they tolerate a busy CPU.
simulate_area() {
    POSTROAD_ALL_CASES=1 RELOAD_SEEDS=3 run_area_tests worlds
    run_area_tests mutations
}

test_area_on_real_hosts() {
    local threads=8
    # Many data tests keep several databases busy. Eight of them starve Compose and restic on two slow cores.
    if [ "$area" = data ]; then
        threads=4
    fi
    run_area_tests e2e --test-threads "$e2e_threads"
    run_area_tests release --test-threads "$threads"
}

release_area() {
    local area=$1
    beside idle simulate_area test_area_on_real_hosts
    run_area_tests release_alone --test-threads 1
    if [ "$area" = links ]; then
        step 'the demo with the load of a release build'
        "$built/postroad" demo --once --transfer-mib 256 --flows 50
    fi
}

release_simulation() {
    step 'simulation: 200 seeds'
    "$built/simulations" sweep 200
    # Only the seeds above 200 have these faults.
    step 'simulation: 30 seeds with broken pairs of nodes and changing path delays'
    "$built/simulations" sweep 30 --first 201
    step 'simulation: seeds repeat in another process'
    "$built/simulations" meta 13
    "$built/simulations" meta 17
    step 'simulation: leases, and their planted defects'
    "$built/simulations" lease 2000
    "$built/simulations" lease 2000 --defects
    step 'simulation: host failures, compared with the survival forecast'
    # The area `workloads` runs the first twelve seeds.
    "$built/simulations" survival 100 --first 13
    step 'simulation: 50 and 500 nodes'
    "$built/simulations" scale
}

# Repeats the container tests on the newest Docker. The `images` and `stored` tests need specific engines.
release_engines() {
    local modules
    mapfile -t modules < <(git grep -l EngineEnv -- tests/release ':!tests/release/images*' ':!tests/release/stored.rs' |
        cut -d / -f 3 | sed 's/\.rs$//; s/$/::/' | sort -u)
    step 'containers on the newest Docker, with the containerd image store'
    POSTROAD_IMAGE_STORE=containerd run_tests --test release -- "${modules[@]}"
    step 'containers that change hosts, with that store beside the classic one'
    POSTROAD_IMAGE_STORE=mixed run_tests --test release -- adoption:: containers:: moved_projects:: push::
}

# This needs an idle machine. QEMU translates the code again for each new worker, so on two slow cores a reload takes
# most of the 5 s that the demo allows a flow to stall.
demonstrate_on_arm64() {
    local log=$target/demo-arm64.log
    step 'the demonstration on arm64, under emulation'
    tar --extract --to-stdout --wildcards --file "$POSTROAD_PACKAGES"/*-aarch64-linux.tar.gz '*/bin/postroad' |
        install /dev/stdin "$target/postroad-arm64"
    .ci/packaging/emulate.sh "$target/postroad-arm64" demo --once --transfer-mib 32 --flows 10 2>&1 | tee "$log"
    # On a host that cannot run workloads, the demo skips its workload and still succeeds.
    if grep --text --quiet 'no workload is shown' "$log"; then
        echo 'no workload has started on arm64' >&2
        return 1
    fi
}

release_packages() {
    step 'packages'
    .ci/package
    export POSTROAD_PACKAGES=$target/package
    step 'what the program would need if it were built with the newest glibc'
    .ci/newer-engine "$target/newer-engine"
    .ci/packaging/glibc.sh "$target/release/postroad" "$target/newer-engine/system/usr/lib/$(uname -m)-linux-gnu"
    demonstrate_on_arm64
    area=packages run_area_tests release
}

release_fuzz() {
    step 'fuzzing with coverage: a minute for each target'
    .ci/fuzz 60
}

release_newcomer() {
    step "the README's commands"
    .ci/newcomer
}

release_weigh() {
    step 'the cost of a release build'
    .ci/weigh
}

release() {
    local all=("${areas[@]}" "${checks[@]}") parts=("$@") part
    if [ "$#" -eq 0 ]; then
        parts=("${all[@]}")
    fi
    for part in "${parts[@]}"; do
        if ! printf '%s\n' "${all[@]}" | grep --quiet --line-regexp --fixed-strings -- "$part"; then
            echo "The release tier has no part '$part'. Its parts are: ${all[*]}" >&2
            exit 2
        fi
    done
    install_release_packages
    local is_prepared=false
    for part in "${parts[@]}"; do
        # These three build their own prerequisites.
        if ! $is_prepared && [[ ! $part =~ ^(fuzz|newcomer|weigh)$ ]]; then
            prepare_tests
            is_prepared=true
        fi
        if [[ " ${areas[*]} " == *" $part "* ]]; then
            release_area "$part"
        else
            "release_$part"
        fi
    done
}
