#!/usr/bin/env bash
# Shared by zkServer.sh, zkCli.sh and zkCleanup.sh, which source this file. It finds zkd and the
# configuration as Apache ZooKeeper's scripts do, and consumes a leading `--config DIR`.
#
# Sets ZKD, ZOOCFGDIR, ZOOCFG, ZOO_LOG_DIR, ZOOPIDFILE and ZOO_NOEXEC (which may be empty). Sets
# has_unknown_variables if the operator's scripts could not be evaluated.

ZOOBINDIR=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
# Operators' scripts use both, and zkd evaluates those scripts too.
export ZOOBINDIR ZOOKEEPER_PREFIX=$ZOOBINDIR/..
ZKD=$ZOOBINDIR/zkd
[ -x "$ZKD" ] || ZKD=zkd

if [ $# -gt 1 ] && [ "$1" = --config ]; then
    ZOOCFGDIR=$2
    shift 2
fi
# An unpacked archive has its directories beside bin. The Debian package uses the system's.
if [ -d "$ZOOBINDIR/../conf" ]; then
    : "${ZOOCFGDIR:=$ZOOBINDIR/../conf}" "${ZOO_LOG_DIR:=$ZOOBINDIR/../logs}"
else
    : "${ZOOCFGDIR:=/etc/zookeeper/conf}" "${ZOO_LOG_DIR:=/var/log/zookeeper}"
fi
export ZOOCFGDIR

# Prints assignments of the named variables, with the values that the operator's scripts give them.
# zkd evaluates them, so that a script that the server's user can write never runs as root.
operator_variables() (
    export ZOOCFG ZOO_LOG_DIR ZOOPIDFILE ZOO_NOEXEC
    "$ZKD" script-settings --variables "$@"
)

eval "$(operator_variables ZOOCFG ZOO_LOG_DIR ZOOPIDFILE ZOO_NOEXEC || echo has_unknown_variables=yes)"
ZOOCFG=${ZOOCFG:-zoo.cfg}
[[ $ZOOCFG == /* ]] || ZOOCFG=$ZOOCFGDIR/$ZOOCFG

# Sets the array `config` to the arguments that make zkd use ZOOCFG. For the container image's own
# zoo.cfg there are none, because zkd then falls back to the ZOO_ variables if the file is missing.
select_config() {
    config=("$ZOOCFG")
    if [ -n "${ZOO_CONF_DIR:-}" ] && [ "$(realpath -ms "$ZOOCFG")" = "$(realpath -ms "$ZOO_CONF_DIR/zoo.cfg")" ]; then
        # shellcheck disable=SC2034
        config=()
    fi
}
