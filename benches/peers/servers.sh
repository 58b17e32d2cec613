# Helpers for benches/cluster.sh: three servers each of Plimsoll, etcd and NATS, on
# free ports of the loopback, with their data in one temporary folder. It is sourced, not run.
#
# The caller must be in the repository root and have set -euo pipefail. On exit every
# server that was started here is stopped, by its process id, and the folder is removed.

pids=()
folder=""

fail() {
    echo "$1" >&2
    exit 2
}

# Makes the folder of the run, in $TMPDIR: on the disk that is measured.
make_folder() {
    folder=$(mktemp -d "${TMPDIR:-/tmp}/plimsoll-bench.XXXXXX")
    trap clean EXIT
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
}

clean() {
    local status=$?
    trap '' HUP INT TERM
    if [ "$status" -ne 0 ]; then
        echo "failed with $status; the ends of what the servers said:" >&2
        tail -n 3 "$folder"/*/*.log >&2 2>/dev/null || true
    fi
    stop_all
    rm -rf "$folder"
    exit "$status"
}

stop_all() {
    local pid
    for pid in "${pids[@]}"; do kill -TERM "$pid" 2>/dev/null || true; done
    for _ in $(seq 50); do
        is_any_alive || break
        sleep 0.1
    done
    for pid in "${pids[@]}"; do kill -KILL "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
    pids=()
}

is_any_alive() {
    local pid
    for pid in "${pids[@]}"; do
        if kill -0 "$pid" 2>/dev/null; then return 0; fi
    done
    return 1
}

# Starts a server in the background, with its output in a file; its process id is in $started. A
# program that is run through chrt has that id too.
start() {
    local log=$1
    shift
    "${run_prefix[@]}" "$@" >>"$log" 2>&1 &
    started=$!
    pids+=("$started")
}

# Forgets a server that was killed.
forget() {
    local pid kept=()
    for pid in "${pids[@]}"; do
        if [ "$pid" != "$1" ]; then kept+=("$pid"); fi
    done
    pids=("${kept[@]}")
}

# Finds a block of $1 free ports below the system's ephemeral range.
next_base=$((20000 + RANDOM % 8000))
free_ports() {
    local count=$1 port taken
    taken=$(awk 'FNR > 1 && $4 == "0A" { sub(/.*:/, "", $2); print $2 }' /proc/net/tcp /proc/net/tcp6 2>/dev/null)
    base=$next_base
    port=$base
    while [ "$port" -lt $((base + count)) ]; do
        if grep -qix "$(printf '%04X' "$port")" <<<"$taken"; then base=$((port + 1)); fi
        port=$((port + 1))
    done
    next_base=$((base + count))
}

# Unpacks etcd and NATS from sid, through this system's Debian mirror. The state of the system's apt
# stays as it is.
install_peers() {
    local mirror package apt=(apt-get -qq -o "Dir::Etc::sourcelist=$folder/apt/sid.list" -o Dir::Etc::sourceparts=-
        -o "Dir::State::lists=$folder/apt" -o "Dir::Cache=$folder/apt" -o APT::Get::List-Cleanup=false)
    mirror=$(apt-get indextargets --format "\$(REPO_URI)" 'Label: Debian' | sed -n 1p)
    [ -n "$mirror" ] || fail "--install: apt knows no Debian mirror; run apt-get update, or put etcd and nats-server on the PATH"
    mkdir -p "$folder/apt/partial" target/peers
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror sid main" >"$folder/apt/sid.list"
    (cd "$folder/apt" && "${apt[@]}" update && "${apt[@]}" download etcd-server/sid nats-server/sid) >&2
    for package in "$folder"/apt/*.deb; do dpkg -x "$package" target/peers; done
}

# Builds the programs that the caller has not given, sets $peers and $binaries, and prints the versions.
build() {
    local commit tree
    [ -n "$plimsoll" ] || cargo build --release --bin plimsoll --target-dir target
    [ -n "$peers" ] || cargo build --release --manifest-path benches/peers/Cargo.toml --target-dir target
    peers=${peers:-target/release/plimsoll-peers}
    binaries=([plimsoll]=${plimsoll:-target/release/plimsoll} [baseline]=$baseline)
    echo "- plimsoll: $("${binaries[plimsoll]}" --version), ${plimsoll:-$(git describe --always --dirty 2>/dev/null || echo 'no commit known')}"
    [ -n "$baseline" ] || return 0
    if [ ! -f "$baseline" ]; then
        commit=$(git rev-parse --quiet --verify "$baseline^{commit}") || fail "--baseline: $baseline is neither a file nor a commit"
        tree=target/baseline/$commit
        mkdir -p "$tree"
        git archive "$commit" | tar -x -C "$tree"
        (cd "$tree" && cargo build --release --bin plimsoll --target-dir target)
        binaries[baseline]=$tree/target/release/plimsoll
    fi
    echo "- baseline: $("${binaries[baseline]}" --version), ${commit:-$baseline}"
}

# Runs the load generator. It stops by itself; the limit is for a server that hangs.
generate() { timeout --foreground 3600 "${run_prefix[@]}" "$peers" "$@" --secret-file "$folder/secret"; }

record() { tee -a "$folder/measurements" >&2; }

# Each of these sets a list HOST:PORT=PID,... as the load generator takes it.

# Starts an empty cluster of system $1: plimsoll or baseline.
start_plimsoll() {
    local number
    free_ports 30
    plimsoll_base=$base
    rm -rf "${folder:?}/$1"
    "${binaries[$1]}" init "$folder/$1" --nodes 3 --base-port "$base" >/dev/null
    # All clusters share the first secret, and gRPC serves the keyspace of the native clients.
    [ -f "$folder/secret" ] || cp "$folder/$1/secret" "$folder/secret"
    cp "$folder/secret" "$folder/$1/secret"
    sed -i 's/: deployments$/: bench/' "$folder/$1"/n?/plimsoll.yaml
    plimsoll_servers="" plimsoll_addresses="" plimsoll_pids=()
    for number in 1 2 3; do
        start_plimsoll_node "$1" "$number"
        plimsoll_addresses+=${plimsoll_addresses:+,}$address
        plimsoll_servers+=${plimsoll_servers:+,}$address=$started
    done
}

# Starts node $2 of system $1; its client address is in $address.
start_plimsoll_node() {
    start "$folder/$1/n$2.log" "${binaries[$1]}" node --config "$folder/$1/n$2/plimsoll.yaml"
    plimsoll_pids[$2]=$started
    address=127.0.0.1:$((plimsoll_base + ($2 - 1) * 10 + 1))
}

start_etcd() {
    local number cluster="" port
    free_ports 6
    mkdir "$folder/etcd"
    for number in 0 1 2; do
        cluster+=${cluster:+,}n$number=http://127.0.0.1:$((base + 2 * number + 1))
    done
    etcd_servers=""
    for number in 0 1 2; do
        port=$((base + 2 * number))
        # Default settings except for the quota: every write of the run is kept until it is compacted.
        start "$folder/etcd/n$number.log" etcd --name "n$number" --data-dir "$folder/etcd/n$number" \
            --listen-client-urls "http://127.0.0.1:$port" \
            --advertise-client-urls "http://127.0.0.1:$port" \
            --listen-peer-urls "http://127.0.0.1:$((port + 1))" \
            --initial-advertise-peer-urls "http://127.0.0.1:$((port + 1))" \
            --initial-cluster "$cluster" --initial-cluster-state new \
            --initial-cluster-token "$(basename "$folder")" \
            --quota-backend-bytes $((8 << 30)) --log-level error
        etcd_servers+=${etcd_servers:+,}127.0.0.1:$port=$started
    done
}

start_nats() {
    local number routes="" port
    free_ports 6
    mkdir "$folder/nats"
    for number in 0 1 2; do routes+="${routes:+, }\"nats://127.0.0.1:$((base + 2 * number + 1))\""; done
    nats_servers=""
    for number in 0 1 2; do
        port=$((base + 2 * number))
        cat >"$folder/nats/n$number.conf" <<CONFIGURATION
server_name: n$number
host: 127.0.0.1
port: $port
jetstream { store_dir: "$folder/nats/n$number", sync_interval: always }
cluster { name: bench, host: 127.0.0.1, port: $((port + 1)), routes: [$routes] }
CONFIGURATION
        start "$folder/nats/n$number.log" nats-server --config "$folder/nats/n$number.conf"
        nats_servers+=${nats_servers:+,}127.0.0.1:$port=$started
    done
}

# Prints the processor, memory and disk of this machine.
print_machine() {
    local model filesystem
    filesystem=$(df --output=fstype "$folder" | tail -n 1)
    model=$(sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | head -n 1)
    echo "- machine: $(nproc) processors${model:+ ($model)}, load $(cut -d ' ' -f 1 /proc/loadavg) before the run;" \
        "data on $filesystem"
}
