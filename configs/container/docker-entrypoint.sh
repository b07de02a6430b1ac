#!/bin/sh
# Entry point of the container image. If root starts zkd or zkServer.sh, this script gives the volumes
# to the user zookeeper and continues as that user. Other users and commands keep their user id.
#
# Unlike in the official image, no /conf/zoo.cfg is generated; zkd reads the variables itself. A
# generated file would receive each reconfigured member list and lose it with the container.
set -eu

# other_volume NAME: prints data_dir or data_log_dir of $settings if it is another image's volume. The
# paths are fixed, because root must not change the owner of any path that zoo.cfg names.
other_volume() {
    printf '%s\n' "$settings" | sed -n "s/^$1=//p" |
        grep -xE '/bitnami/zookeeper/data|/var/lib/zookeeper/(data|log)' || true
}

[ $# -gt 0 ] || exit 0
case "$(id -u) ${1##*/}" in
    '0 zkd' | '0 zkServer.sh')
        user=$(id -u zookeeper) group=$(id -g zookeeper) groups=--init-groups
        settings=$(zkd script-settings 2>/dev/null) || true
        data=$(other_volume data_dir) log=$(other_volume data_log_dir)
        # The data of another image keeps its owner, so that the other image can open it again.
        if [ -n "$data" ] && owner=$({ stat -c %u:%g "$data/version-2" || stat -c %u:%g "$data"; } 2>/dev/null); then
            case ${owner%:*} in
                0 | "$user") ;;
                *) user=${owner%:*} group=${owner#*:} groups=--clear-groups ;;
            esac
        fi
        for dir in "${ZOO_DATA_DIR:-}" "${ZOO_DATA_LOG_DIR:-}" "${ZOO_LOG_DIR:-}"; do
            [ -n "$dir" ] || continue
            # A directory may be read-only. zkd reports the ones that it needs and cannot write.
            { mkdir -p "$dir" && find -H "$dir" ! -user "$user" -exec chown -h "$user" {} +; } || true
        done
        for dir in $data $log; do
            { mkdir -p "$dir" && find "$dir" ! -user "$user" -exec chown -h "$user" {} +; } || true
        done
        exec setpriv --reuid "$user" --regid "$group" "$groups" "$0" "$@"
        ;;
esac

if [ "${1##*/}" = zkServer.sh ]; then
    # One evaluation of the operator's scripts serves these checks and the start.
    # shellcheck disable=SC2016
    evaluate='. "$(dirname "$(realpath "$(command -v "$0")")")/zkEnv.sh" && echo "$assignments"'
    ZKD_SCRIPT_ASSIGNMENTS=$(bash -c "$evaluate" "$@" 2>/dev/null) || true
    ZKD_SCRIPT_RESULT=$(eval "$ZKD_SCRIPT_ASSIGNMENTS" 2>/dev/null && printf %s "${ZKD_SCRIPT_RESULT:-}")
    export ZKD_SCRIPT_ASSIGNMENTS ZKD_SCRIPT_RESULT
    settings=$(zkd script-settings 2>/dev/null) || true
    is_valid=yes
    zkd script-settings --for-start >/dev/null 2>&1 || is_valid=
    # An invalid id is not stored, so that correcting the variable is enough. zkd reports it.
    [ -z "${ZOO_SERVER_ID_FILE:-}" ] || ZOO_SERVER_ID=$(cat "$ZOO_SERVER_ID_FILE" || echo invalid)
    id=${ZOO_MY_ID:-${ZOO_SERVER_ID:-${ZOOKEEPER_SERVER_ID:-}}}
    [ -n "$is_valid" ] || id=${ZOO_MY_ID:-${id:+invalid}}
    data=$(other_volume data_dir)
    [ -n "$data" ] || id=${id:-1}
    myid=${data:-${ZOO_DATA_DIR:-/data}}/myid
    if [ ! -e "$myid" ] && [ -w "${myid%/*}" ]; then
        case $id in
            '' | *[!0-9]*) ;;
            *) echo "$id" >"$myid" ;;
        esac
    fi
    # The other images log to stdout, where test suites wait for a line. A rejection stays on stderr.
    [ "$is_valid $*" != 'yes zkServer.sh start-foreground' ] || exec 2>&1
fi

# A relative dataDir must stay in the volume, which was the working directory of release 0.1.0.
case "$*" in
    'zkd '* | 'zkServer.sh start-foreground') [ "$PWD" != /opt/zkd ] || cd /data ;;
esac
exec "$@"
