#!/usr/bin/env bash
# Starts, stops and queries zkd with the arguments, output and exit codes of Apache ZooKeeper's
# zkServer.sh.

# shellcheck source=configs/bin/zkEnv.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/zkEnv.sh"
export ZKD_SCRIPT_RESULT

STOP_TIMEOUT_SECONDS=60
# The Debian package creates this file if it finds an earlier ZooKeeper installation.
START_BLOCKER=/etc/zookeeper/zkd-start-blocked

# Sets data_dir, client_port, client_address and client_tls from the configuration. With
# --for-start, fails unless the server would accept the configuration and the files that it names.
load_settings() {
    local settings name value
    settings=$("$ZKD" script-settings "$@" "${config[@]}") || return
    data_dir='' client_port='' client_address='' client_tls=''
    while IFS='=' read -r name value; do printf -v "$name" %s "$value"; done <<<"$settings"
}

# read_key KEY FILE: prints the last value of a key, without validating the file.
read_key() { sed -nE "s/^\s*$1\s*[=:]\s*(.*\S)\s*$/\1/p" "$2" 2>/dev/null | tail -n 1; }

# Sets the same variables from an invalid file, which may have been edited after the server started.
load_unvalidated_settings() {
    data_dir=$(read_key dataDir "$ZOOCFG")
    client_port=$(read_key clientPort "$ZOOCFG")
    client_address=$(read_key clientPortAddress "$ZOOCFG")
    client_address=${client_address:-localhost} client_tls=false
    [ -n "$data_dir" ]
}

# Sets ZOOPIDFILE from data_dir, unless the operator has set it.
find_pid_file() {
    [[ $data_dir == /* || -z $data_dir ]] ||
        echo "warning: dataDir=$data_dir is relative, so each working directory has other data; use an absolute path" >&2
    [ -n "${ZOOPIDFILE:-}" ] || { [ -n "$data_dir" ] && ZOOPIDFILE=$data_dir/zookeeper_server.pid; }
}

# An exited process stays a zombie in a container whose first process does not reap orphans.
# Its files and ports are released only when its last thread has exited.
is_alive() { grep -qs '^State:[[:space:]]*[^ZX[:space:]]' "/proc/$1"/task/*/status; }

# Succeeds if process $pid is a ZooKeeper server with this configuration file or this dataDir. The
# process may still be Apache ZooKeeper, so that `restart` can replace it.
is_this_server() {
    local arguments file directory
    mapfile -d '' arguments <"/proc/$pid/cmdline" || return
    case "$(cat "/proc/$pid/comm") ${arguments[*]:1}" in
        zkd*' serve') [ ${#config[@]} = 0 ] && return ;;
        zkd*' serve '* | 'java '*.QuorumPeerMain' '* | 'java '*.ZooKeeperServerMain' '*) ;;
        *) return 1 ;;
    esac
    file=${arguments[-1]}
    [[ $file == /* ]] || file=/proc/$pid/cwd/$file
    [ "$file" -ef "$ZOOCFG" ] && return
    directory=$(read_key dataDir "$file")
    [ -n "$directory" ] || fail "FAILED (could not read the configuration of process $pid; stop it, or delete $ZOOPIDFILE)"
    [[ $directory == /* ]] || directory=/proc/$pid/cwd/$directory
    [ "$directory" -ef "$data_dir" ]
}

# Sets pid from the pid file. Fails if that process has exited or its id was reused.
find_server() {
    pid=$(cat "$ZOOPIDFILE" 2>/dev/null)
    [[ $pid =~ ^[0-9]+$ ]] && is_alive "$pid" || return
    is_this_server && return
    echo "warning: ignoring $ZOOPIDFILE, because process $pid is not the server of $ZOOCFG" >&2
    return 1
}

fail() {
    echo "$1"
    exit 1
}

# Fails if the server must not start. Otherwise exports the defaults of the container image.
prepare_start() {
    [ -z "${has_unknown_variables:-}" ] || return
    if [ -e $START_BLOCKER ] && [ "$ZOOCFG" -ef /etc/zookeeper/conf/zoo.cfg ]; then
        cat $START_BLOCKER >&2
        return 1
    fi
    # zkd ignores the variable if there is a zoo.cfg. All other flags override this flag.
    if [ "${ZOO_ADMINSERVER_ENABLED:-}" = true ] && [ -e "$ZOOCFG" ] && [ -z "$(read_key admin.enableServer "$ZOOCFG")" ]; then
        export ZKD_DEFAULT_JVMFLAGS=-Dzookeeper.admin.enableServer=true
    fi
}

# Succeeds if this user can write the file, whose directory is created if necessary.
ensure_writable() {
    local directory
    directory=$(dirname "$1")
    mkdir -p "$directory" || return
    if [ -e "$1" ]; then [ -w "$1" ]; else [ -w "$directory" ]; fi && return
    echo "error: cannot write $1" >&2
    return 1
}

# Fails if `start` would fail for a reason that shows while the old server still runs.
check_start() {
    prepare_start && load_settings --for-start && find_pid_file &&
        ensure_writable "$ZOOPIDFILE" && ensure_writable "$server_log"
}

start() {
    printf 'Starting zookeeper ... '
    { prepare_start && load_settings && find_pid_file; } || fail 'FAILED TO START'
    ! find_server || fail "already running as process $pid."
    if ! { mkdir -p "$(dirname "$ZOOPIDFILE")" && : >"$ZOOPIDFILE"; }; then
        fail 'FAILED TO WRITE PID'
    fi
    mkdir -p "$ZOO_LOG_DIR"
    # Appending keeps the evidence of a crash.
    local old_size
    old_size=$(stat -Lc %s "$server_log" 2>/dev/null)
    nohup "$ZKD" serve "${config[@]}" >>"$server_log" 2>&1 </dev/null &
    pid=$!
    printf %s "$pid" >"$ZOOPIDFILE"
    # As in Apache, STARTED means that the process survived 1 s. It may still wait for a quorum.
    sleep 1
    if ! is_alive "$pid"; then
        rm -f "$ZOOPIDFILE"
        echo 'FAILED TO START'
        tail -c "+$((old_size + 1))" "$server_log" | tail -n 5 >&2
        exit 1
    fi
    echo STARTED
}

stop() {
    printf 'Stopping zookeeper ... '
    load_settings || load_unvalidated_settings
    find_pid_file || fail 'FAILED TO STOP'
    if [ ! -f "$ZOOPIDFILE" ]; then
        [ -z "${has_unknown_variables:-}" ] ||
            fail "FAILED TO STOP (could not find file $ZOOPIDFILE, and the script above may name another; set ZOOPIDFILE)"
        echo "no zookeeper to stop (could not find file $ZOOPIDFILE)"
        return
    fi
    [ -r "$ZOOPIDFILE" ] || fail "FAILED TO STOP (could not read file $ZOOPIDFILE)"
    if find_server; then
        kill "$pid" || fail 'FAILED TO STOP'
        local deadline=$((SECONDS + STOP_TIMEOUT_SECONDS))
        while is_alive "$pid"; do
            [ $SECONDS -lt $deadline ] || fail "FAILED TO STOP (process $pid still runs after $STOP_TIMEOUT_SECONDS s)"
            sleep 0.05
        done
    fi
    # A less privileged user may have chosen the name, so delete only a pid file.
    [[ $pid =~ ^[0-9]+$ || $ZOOPIDFILE == *.pid ]] || fail "FAILED TO STOP ($ZOOPIDFILE is not a pid file)"
    rm -f "$ZOOPIDFILE"
    echo STOPPED
}

status() {
    local unreachable='Error contacting service. It is probably not running.' response target=("${config[@]}")
    if ! load_settings; then
        load_unvalidated_settings || fail "$unreachable"
        target=("$client_address:$client_port")
        [[ $client_address != *:* || $client_address == \[* ]] || target=("[$client_address]:$client_port")
    fi
    [ -n "$client_port" ] || fail 'Unable to find either secure or unsecure client port in any configs. Terminating.'
    echo "Client port found: $client_port. Client address: $client_address. Client SSL: $client_tls."
    # Without an argument, `zkd status` would prefer a zoo.cfg in the working directory.
    [ ${#config[@]} -gt 0 ] || cd / || exit 1
    if response=$("$ZKD" status "${target[@]}" 2>&1); then
        grep '^Mode: ' <<<"$response"
    elif [[ $response == *'read-only mode'* ]]; then
        echo 'Mode: read-only'
    else
        echo "$response" >&2
        fail "$unreachable"
    fi
}

# The second argument is a path, or the name of a file in the configuration directory.
case ${2:-} in
    '') ;;
    */*) ZOOCFG=$2 ;;
    *) ZOOCFG=$config_dir/$2 ;;
esac
select_config
server_log=$ZOO_LOG_DIR/zookeeper-$USER-server-$HOSTNAME.out
if [ ${#config[@]} = 0 ] && [ ! -e "$ZOOCFG" ]; then
    echo "Using config: the container's variables" >&2
else
    echo "Using config: $ZOOCFG" >&2
fi

case ${1:-} in
    start-foreground)
        prepare_start || exit 2
        [ -n "${ZOO_NOEXEC:-}" ] || exec "$ZKD" serve "${config[@]}"
        "$ZKD" serve "${config[@]}"
        ;;
    start) start ;;
    stop) stop ;;
    restart)
        (check_start) || fail 'FAILED TO RESTART (the server could not start again, so it was not stopped)'
        stop && start
        ;;
    status) status ;;
    version)
        # `zkd cli version` prints the version that the server reports, without connecting.
        version=$(CLIENT_JVMFLAGS='' JVMFLAGS='' "$ZKD" cli version) || exit 1
        echo "Apache ZooKeeper, version ${version##*: }"
        ;;
    print-cmd)
        printf '%q ' "$ZKD" serve "${config[@]}"
        printf '>> %q 2>&1 < /dev/null\n' "$server_log"
        ;;
    # Apache exits with 0 here too.
    *) echo "Usage: $0 [--config <conf-dir>] {start|start-foreground|stop|version|restart|status|print-cmd}" >&2 ;;
esac
