#!/usr/bin/env bash
# Measures three local nodes of Plimsoll against etcd and NATS KV, on this machine, in one run and in turn:
#
#     benches/cluster.sh [OPTION]...
#
#   --quick           3 rounds of 400 ms, and no million; without it, 5 rounds of 2000 ms
#   --rounds N, --milliseconds N
#   --only ROWS       a list with commas of:
#                       putN, casN, getN, listN, grpc-putN, grpc-getN   with N clients
#                       watch1, watch100   puts with that many open watches
#                       million            memory, restart and backup, for each of --sizes
#   --baseline X      also measure another Plimsoll: a binary, or a commit to build
#   --keys N          keys that each system stores, a multiple of 100 (100000)
#   --sizes N,N       keys for the row million (100000,1000000)
#   --connections N   use 1 to 32 connections to the leader, instead of the fastest of four trials
#   --install         unpack etcd and NATS from Debian sid into target/peers (needs Debian's apt)
#   --realtime        run servers and clients under `chrt -r 5`, where other work shares the machine
#   --no-etcd, --no-nats
#
# $PLIMSOLL and $PEERS name a binary and a load generator to use instead of building them.
# Markdown goes to stdout, and a line of JSON for each measurement to stderr.
# docs/benchmarks.md describes the measurements. Data goes to $TMPDIR; nothing is left there.
set -euo pipefail

usage() {
    sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
    exit 2
}

rows=put256,put1,get256,get1,watch1,watch100,grpc-put256,grpc-get256,cas256,cas1,list256,list1
quick="" only="" baseline="" rounds="" milliseconds="" sizes=100000,1000000
wants_install="" wants_etcd=1 wants_nats=1 options=() run_prefix=()
while [ $# -gt 0 ]; do
    case $1 in
    --quick) quick=1 rounds=${rounds:-3} milliseconds=${milliseconds:-400} ;;
    --only | --baseline | --rounds | --milliseconds | --sizes) declare "${1#--}=${2:?"$1 needs a value"}" && shift ;;
    --keys | --connections) options+=("$1" "${2:?"$1 needs a value"}") && shift ;;
    --install) wants_install=1 ;;
    --realtime) run_prefix=(chrt -r 5) ;;
    --no-etcd) wants_etcd="" ;;
    --no-nats) wants_nats="" ;;
    *) usage ;;
    esac
    shift
done
[ -n "$quick" ] || rows+=,million
IFS=, read -ra wanted <<<"${only:-$rows}"
loads=() wants_million=""
for row in "${wanted[@]}"; do
    case $row in
    million) wants_million=1 ;;
    watch1) loads+=(put256+1 put1+1) ;;
    watch100) loads+=(put256+100) ;;
    *) loads+=("$row") ;;
    esac
done

# Paths are relative to the caller's folder.
plimsoll=${PLIMSOLL:+$(realpath -e "$PLIMSOLL")}
peers=${PEERS:+$(realpath -e "$PEERS")}
if [ -f "$baseline" ]; then baseline=$(realpath "$baseline"); fi
cd "$(dirname "$0")/.."
source benches/peers/servers.sh
source benches/peers/size.sh

# Debian installs servers in a folder that is not on every user's PATH.
PATH=$PWD/target/peers/usr/bin:$PWD/target/peers/usr/sbin:$PATH:/usr/sbin:/sbin
"${run_prefix[@]}" true 2>/dev/null || fail "--realtime: chrt is not allowed here"

make_folder
if [ -n "$wants_install" ]; then install_peers; fi
print_machine
declare -A binaries
build
systems=(plimsoll ${baseline:+baseline})

if [ ${#loads[@]} -gt 0 ]; then
    for system in "${systems[@]}"; do
        start_plimsoll "$system"
        options+=("--$system" "$plimsoll_servers")
    done

    if [ -z "$wants_etcd" ]; then
        echo "- etcd: skipped: --no-etcd"
    elif command -v etcd >/dev/null; then
        echo "- etcd: $(etcd --version | sed -n 1p)"
        start_etcd
        options+=(--etcd "$etcd_servers")
    else
        echo "- etcd: skipped: there is no etcd here; use --install"
    fi

    echo 'jetstream { sync_interval: always }' >"$folder/sync.conf"
    if [ -z "$wants_nats" ]; then
        echo "- nats: skipped: --no-nats"
    elif nats-server -t --config "$folder/sync.conf" &>/dev/null; then
        echo "- nats: $(nats-server --version), \`sync_interval: always\`; its reads are not linearizable"
        start_nats
        options+=(--nats "$nats_servers")
    else
        echo "- nats: skipped: there is no nats-server here that can sync each write; use --install"
    fi

    generate contest "${options[@]}" --folder "$folder" --rounds "${rounds:-5}" \
        --milliseconds "${milliseconds:-2000}" "${loads[@]}" | record
    stop_all
fi

if [ -n "$wants_million" ]; then
    for size in ${sizes//,/ }; do measure_size "$size"; done
fi
"$peers" report <"$folder/measurements"
