# shellcheck shell=bash
# The functions of each product's `run` script, which needs zkd, zklab, JDK 25, Maven and curl.

example=$(cd "$(dirname "$0")" && pwd)
work=${RUNS:-$PWD/runs}/$(basename "$example")-$(date +%FT%H-%M-%S)
export APACHE_SERVER=${APACHE_SERVER:-apache:3.9.6}
# These options let a whole cluster start on 2 CPUs.
export JAVA_TOOL_OPTIONS="-Xmx512m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${JAVA_TOOL_OPTIONS:-}"

# Downloads the dependencies in pom.xml, and sets CLASSPATH. The arguments are options for Maven.
# shellcheck disable=SC2120 # Most callers need no options.
download_jars() {
    mvn --batch-mode --quiet --file "$example/pom.xml" -DincludeScope=runtime "$@" \
        -Dmdep.outputFile="$work/classpath" \
        org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath
    CLASSPATH=$work/classes:$example:$example/..:$(<classpath)
    export CLASSPATH
}

# Downloads Apache ZooKeeper and the product's jars, compiles the client, and enters a new directory.
prepare() {
    mkdir -p "$work/classes"
    cd "$work" || exit
    zklab test --quiet --calm --nodes 1 --server "$APACHE_SERVER" -- true
    download_jars
    javac -proc:none -d classes "$example"/*.java "$example/../ProductClient.java"
}

# Runs `zklab test` with the given --app options, one of which must start the product's client.
# Many products listen on all interfaces by default, so the test gets a network with only loopback.
test_product() {
    local namespaces=(--net --uts) client='curl -sS --fail-with-body --noproxy "*" 127.0.0.1:7000'
    [[ $EUID == 0 ]] || namespaces+=(--map-current-user --keep-caps)
    JAVA_TOOL_OPTIONS+=" '-Duser.home=$work' '-Djava.io.tmpdir=$work' -Djava.net.preferIPv4Stack=true"
    exec unshare "${namespaces[@]}" sh -c 'ip link set lo up && hostname localhost && exec "$@"' - \
        zklab test --scenario "$example/../lab.toml" --server "$APACHE_SERVER" --runs "$work" "$@" \
        --net loopback --ready "$client/ready" --verify "$client/verify && $client/detect-damage" \
        -- "$example/../faults"
}
