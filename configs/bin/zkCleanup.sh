#!/usr/bin/env bash
# Deletes old snapshots and transaction logs with `zkd purge`, with the arguments, output and exit
# codes of Apache ZooKeeper's zkCleanup.sh. The server may be running.

# shellcheck source=configs/bin/zkEnv.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/zkEnv.sh"
export ZKD_SCRIPT_RESULT

usage() {
    echo "Usage: $0 [--config <conf-dir>] -n count"
    echo '  count: the number of snapshots to keep, at least 3'
    exit 1
}

select_config
# Without dataLogDir, Apache also accepts the snapshot directory, and many cron jobs pass it.
if [ $# = 3 ]; then
    data_dir=$("$ZKD" script-settings "${config[@]}" | sed -n 's/^data_dir=//p')
    if ! [ "$1" -ef "$data_dir" ]; then
        echo "$1 is not the dataDir of $ZOOCFG" >&2
        usage
    fi
    shift
fi
if [ $# != 2 ] || [ "$1" != -n ] || ! [[ $2 =~ ^[0-9]+$ ]]; then
    usage
elif [ "$2" -lt 3 ]; then
    echo 'count should be greater than or equal to 3' >&2
    usage
fi

output=$("$ZKD" purge --online -n "$2" "${config[@]}") || exit 1
# Apache prints a date between the colon and the tab.
sed -n 's/^Removing /Removing file: \t/p' <<<"$output"
