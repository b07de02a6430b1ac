#!/usr/bin/env bash
# Shared by zkServer.sh, zkCli.sh and zkCleanup.sh, which source this file. It finds zkd and the
# configuration as Apache ZooKeeper's scripts do, and consumes a leading `--config DIR`.
#
# Sets ZKD, config_dir, ZKD_SCRIPT_RESULT and the variables below. Sets has_unknown_variables if
# the operator's scripts could not be evaluated.

ZOOBINDIR=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
export ZOOBINDIR
ZKD=$ZOOBINDIR/zkd
[ -x "$ZKD" ] || ZKD=zkd

if [ $# -gt 1 ] && [ "$1" = --config ]; then
    ZOOCFGDIR=$2
    shift 2
fi
# An unpacked archive has its directories beside bin. The Debian package uses the system's.
log_dir=/var/log/zookeeper
[ ! -d "$ZOOBINDIR/../conf" ] || ZOOCFGDIR=${ZOOCFGDIR:-$ZOOBINDIR/../conf} log_dir=$ZOOBINDIR/../logs
first_dir=${ZOOCFGDIR:-/etc/zookeeper/conf}

# zkd evaluates the scripts, so that one that the server's user can write never runs as root. A
# command that inherits ZKD_SCRIPT_RESULT uses this result. The image's entry point passes its own.
# Apache's `restart` runs its script again with `start`, whose flags are those that reach the server.
names=(ZOOCFGDIR ZOOCFG ZOO_LOG_DIR ZOOPIDFILE ZOO_NOEXEC CLIENT_JVMFLAGS JVMFLAGS ZKD_SCRIPT_RESULT)
# shellcheck disable=SC2034
assignments=${ZKD_SCRIPT_ASSIGNMENTS:-$(export "${names[@]}" SERVER_JVMFLAGS
    "$ZKD" script-settings "$first_dir" --variables "${names[@]}" -- "${0##*/}" ${1+"${1/#restart/start}"} "${@:2}")} ||
    has_unknown_variables=yes
eval "$assignments"
config_dir=${ZOOCFGDIR:-$first_dir} ZOO_LOG_DIR=${ZOO_LOG_DIR:-$log_dir} ZOOCFG=${ZOOCFG:-zoo.cfg}
[[ $ZOOCFG == /* ]] || ZOOCFG=$config_dir/$ZOOCFG
# A container's tools find the scripts in the server's environment.
export ZOOCFGDIR=$first_dir

# Sets the array `config` to the arguments that make zkd use ZOOCFG. For the container image's own
# zoo.cfg there are none, because zkd then falls back to the ZOO_ variables if the file is missing.
select_config() {
    config=("$ZOOCFG")
    if [ -n "${ZOO_CONF_DIR:-}" ] && [ "$(realpath -ms "$ZOOCFG")" = "$(realpath -ms "$ZOO_CONF_DIR/zoo.cfg")" ]; then
        # shellcheck disable=SC2034
        config=()
    fi
}
