#!/usr/bin/env bash
# Runs `zkd cli` with the arguments and exit codes of Apache ZooKeeper's zkCli.sh.

# shellcheck source=configs/bin/zkEnv.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/zkEnv.sh"

export CLIENT_JVMFLAGS JVMFLAGS
"$ZKD" cli "$@"
status=$?
# Apache has no separate exit codes for invalid arguments and for an unreachable server.
case $status in
    2 | 4) exit 1 ;;
    *) exit $status ;;
esac
