# The row `million` of benches/cluster.sh. It is sourced after servers.sh.

# Fills a cluster of each system with $1 keys, and then restarts them in turn.
measure_size() {
    local keys=$1 round=1 system follower
    local -A bases addresses
    for system in "${systems[@]}"; do
        fill_cluster
        bases[$system]=$plimsoll_base
        addresses[$system]=$plimsoll_addresses
        kill_nodes 1 2 3
    done
    for round in 1 2 3 4 5; do
        for system in "${systems[@]}"; do
            plimsoll_base=${bases[$system]}
            restart restart_ms 1 2 3
            sleep 3
            memory restarted_mb VmRSS
            follower=$(first_follower)
            kill_nodes "$follower"
            restart restart_one_ms "$follower"
            kill_nodes 1 2 3
        done
    done
}

# Prints the number of a follower. The restart of a leader would measure the random time of an election.
first_follower() {
    "${binaries[$system]}" status --cluster "${addresses[$system]}" --secret-file "$folder/secret" |
        awk '$3 == "follower" && !found++ { print substr($2, 2) }'
}

# Records the writes, the memory and a backup of a new cluster.
fill_cluster() {
    local began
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

kill_nodes() {
    local number
    for number; do
        kill -KILL "${plimsoll_pids[number]}"
        wait "${plimsoll_pids[number]}" 2>/dev/null || true
        forget "${plimsoll_pids[number]}"
    done
}

# Starts the nodes $2... Records as figure $1 the milliseconds until the first linearizable read
# through any of them.
restart() {
    local number began read_at servers=""
    began=$(date +%s%N)
    for number in "${@:2}"; do
        start_plimsoll_node "$system" "$number"
        servers+=${servers:+,}$address=$started
    done
    read_at=$(generate first-read "--$system" "$servers")
    figure "$1" $(((read_at - began) / 1000000))
}
