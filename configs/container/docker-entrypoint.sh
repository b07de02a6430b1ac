#!/bin/sh
# Entry point of the container image. If root starts zkd or zkServer.sh, this script gives the volumes
# to the user zookeeper and continues as that user. Other users and commands keep their user id.
#
# Unlike in the official image, no /conf/zoo.cfg is generated; zkd reads the variables itself. A
# generated file would receive each reconfigured member list and lose it with the container.
set -eu

[ $# -gt 0 ] || exit 0
case "$(id -u) ${1##*/}" in
    '0 zkd' | '0 zkServer.sh')
        for dir in "${ZOO_DATA_DIR:-}" "${ZOO_DATA_LOG_DIR:-}" "${ZOO_LOG_DIR:-}"; do
            [ -n "$dir" ] || continue
            # A directory may be read-only. zkd reports the ones that it needs and cannot write.
            { mkdir -p "$dir" && find -H "$dir" ! -user zookeeper -exec chown -h zookeeper {} +; } || true
        done
        exec setpriv --reuid zookeeper --regid zookeeper --init-groups "$0" "$@"
        ;;
esac

# An invalid id is not stored, so that correcting the variable is enough. zkd reports it.
# Nor is the default stored if the variable of another image was meant to set the id.
foreign_id=${ZOO_SERVER_ID:-${ZOOKEEPER_SERVER_ID:-}}
myid=${ZOO_DATA_DIR:-/data}/myid
if [ "${1##*/}" = zkServer.sh ] && [ ! -e "$myid" ] && [ -w "${myid%/*}" ]; then
    case ${ZOO_MY_ID:-${foreign_id:+unknown}} in
        *[!0-9]*) ;;
        *) echo "${ZOO_MY_ID:-1}" >"$myid" ;;
    esac
fi

# A relative dataDir must stay in the volume, which was the working directory of release 0.1.0.
case "$*" in
    'zkd '* | 'zkServer.sh start-foreground') [ "$PWD" != /opt/zkd ] || cd /data ;;
esac
exec "$@"
