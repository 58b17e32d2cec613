# The row `million` of benches/cluster.sh. It is sourced after servers.sh.

# Fills a new cluster of system $1 with $2 keys, and records its memory, a backup and its restarts.
measure_size() {
    local system=$1 keys=$2 round=1 began
    start_plimsoll "$system"
    generate fill "--$system" "$plimsoll_servers" --keys "$keys" | record
    sleep 5
    memory memory_mb VmRSS
    figure files_mb "$(du -s -B 1000000 "$folder/$system/n1" | cut -f 1)"

    began=$(date +%s%N)
    "${binaries[$system]}" backup "$folder/backup" --cluster "$plimsoll_addresses" --secret-file "$folder/secret" >/dev/null
    figure backup_ms $((($(date +%s%N) - began) / 1000000))
    figure backup_mb $(($(stat -c %s "$folder/backup") / 1000000))
    rm "$folder/backup"
    memory peak_mb VmHWM

    for round in 1 2 3; do restart restart_ms 1 2 3; done
    restart restart_one_ms 2
    sleep 3
    memory restarted_mb VmRSS
    stop_all
}

figure() { record <<<"{\"round\":$round,\"system\":\"$system\",\"work\":\"$keys keys\",\"$1\":$2}"; }

# Records as figure $1 the VmRSS or VmHWM of the largest node in MB.
memory() {
    local pid kib most=0
    for pid in "${plimsoll_pids[@]}"; do
        kib=$(awk -v what="$2:" '$1 == what { print $2 }' "/proc/$pid/status")
        most=$((kib > most ? kib : most))
    done
    figure "$1" $((most * 1024 / 1000000))
}

# Kills the nodes $2... with `kill -9` and starts them. Records as figure $1 the milliseconds from
# their start to the first linearizable read through any of them.
restart() {
    local number began read_at servers=""
    for number in "${@:2}"; do
        kill -KILL "${plimsoll_pids[number]}"
        wait "${plimsoll_pids[number]}" 2>/dev/null || true
        forget "${plimsoll_pids[number]}"
    done
    began=$(date +%s%N)
    for number in "${@:2}"; do
        start_plimsoll_node "$system" "$number"
        servers+=${servers:+,}$address=$started
    done
    read_at=$(generate first-read "--$system" "$servers")
    figure "$1" $(((read_at - began) / 1000000))
}
