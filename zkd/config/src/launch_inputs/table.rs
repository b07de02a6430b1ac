//! The table of launch inputs. The first row that matches an input applies.

use super::Treatment::{self, Apply, Harmless, Refuse, Warn};
use crate::Config;

/// Launch inputs that zkd treats alike.
pub(crate) struct InputRow {
    /// Patterns, separated by whitespace, for the name or for `name=value`. A `*` matches any text.
    /// The sign of a `-XX:` switch is omitted. Variables are in upper case, and a pattern for a
    /// variable's value matches only if a script has set it.
    pub(crate) patterns: &'static str,
    pub(crate) treatment: Treatment,
    /// The effect, the replacement or the reason for silence, as a clause of a message.
    pub(crate) text: &'static str,
}

/// The arguments that name a file with more arguments.
pub(super) const OPTION_FILES: InputRow = InputRow {
    patterns: "@* -XX:VMOptionsFile",
    treatment: Refuse(|_, _| true),
    text: "zkd does not read a file with more options; put them into the variable",
};

pub(crate) const ROWS: &[InputRow] = &[
    OPTION_FILES,
    InputRow {
        patterns: "-Djava.security.manager",
        treatment: Refuse(|value, _| !matches!(value, "allow" | "disallow")),
        text: "zkd cannot enforce a Java security policy; remove the flag and confine the process \
               with systemd or a container",
    },
    InputRow {
        patterns: "-Dcom.sun.net.ssl.checkRevocation -Dcom.sun.security.enableCRLDP",
        treatment: Refuse(|value, config| {
            value.eq_ignore_ascii_case("true") && has_key_store(config)
        }),
        text: "zkd does not use the JVM's revocation checks; remove the flag and set ssl.crl and \
               ssl.quorum.crl",
    },
    InputRow {
        patterns: "-Djava.security.properties -Djdk.tls.disabledAlgorithms \
                   -Djdk.certpath.disabledAlgorithms -Djdk.tls.namedGroups -Djdk.tls.*.protocols \
                   -Djdk.tls.*.cipherSuites -Djdk.tls.*.SignatureSchemes",
        treatment: Refuse(|value, config| !value.is_empty() && has_key_store(config)),
        text: "zkd cannot apply the JVM's TLS restrictions; remove the flag and set \
               enabledProtocols and ciphersuites under ssl. and ssl.quorum.",
    },
    InputRow {
        patterns: "-Xmx* -XX:MaxHeapSize -XX:MaxRAM* ZOO_HEAP_SIZE*",
        treatment: Warn,
        text: "zkd has no Java heap; limit the memory of its service or container, or set \
               memorySoftLimitBytes",
    },
    InputRow {
        patterns: "-Dzookeeper.log.dir -Dzookeeper.log.file -Dzookeeper.root.logger \
                   -Dzookeeper.console.threshold -Dlog4j*.configuration* -Dlogback.* \
                   ZOO_LOG4J_PROP ZOO_LOG_FILE ZOO_LOG_LEVEL* ZOOKEEPER_LOG4J_* logback*.xml \
                   log4j*.properties log4j*.xml",
        treatment: Warn,
        text: "the server log and the audit log go to stderr, which `zkServer.sh start` appends \
               to its .out file; set the level in ZKD_LOG",
    },
    InputRow {
        patterns: "-Dcom.sun.management.jmxremote.*port -Djava.rmi.server.hostname JMXPORT \
                   JMX_PORT KAFKA_JMX_PORT",
        treatment: Warn,
        text: "zkd has no JMX; monitor it with mntr or Prometheus",
    },
    InputRow {
        patterns: "-javaagent:* -agentlib:* -agentpath:*",
        treatment: Warn,
        text: "zkd cannot load Java agents; for Prometheus, set metricsProvider.className",
    },
    InputRow {
        patterns: "-Djava.net.preferIPv6Addresses -Djdk.net.hosts.file -Dsun.net.inetaddr.* \
                   -Dnetworkaddress.cache.*",
        treatment: Warn,
        text: "zkd uses the system's resolver, and tries all addresses of a name",
    },
    InputRow {
        patterns: "-Djavax.net.ssl.*",
        treatment: Warn,
        text: "the server uses only the stores under ssl. and ssl.quorum.",
    },
    InputRow {
        patterns: "-Duser.timezone TZ=*",
        treatment: Warn,
        text: "the server log uses UTC",
    },
    InputRow {
        patterns: "JAVA_OPTS=*",
        treatment: Warn,
        text: "it applies only in Debian's file `environment`; use SERVER_JVMFLAGS",
    },
    InputRow {
        patterns: "ulimit cd",
        treatment: Warn,
        text: "the scripts run in a separate process; set limits and the working directory where \
               zkd is started",
    },
    InputRow {
        patterns: "umask",
        treatment: Warn,
        text: "a script can only add to the umask with which zkd is started",
    },
    InputRow {
        patterns: "-Dzookeeper.* JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS SERVER_JVMFLAGS JVMFLAGS \
                   _JAVA_OPTIONS CLIENT_JVMFLAGS ZK_SERVER_HEAP ZOO_DATADIR_AUTOCREATE_DISABLE \
                   ZOOCFGDIR ZKD_LOG",
        treatment: Apply,
        text: "zkd reads them",
    },
    InputRow {
        patterns: "ZOOCFG ZOO_LOG_DIR ZOOPIDFILE ZOO_NOEXEC",
        treatment: Apply,
        text: "zkServer.sh reads them",
    },
    InputRow {
        patterns: "-Xms* -Xmn* -Xss* -Xlog* -verbose:gc -XX:*GC* -XX:G1* -XX:*CMS* -XX:*Heap* \
                   -XX:*New* -XX:*Survivor* -XX:*Tenuring* -XX:*Metaspace* -XX:*Perm* -XX:*RAM* \
                   -XX:*Memory*Size -XX:*Compil* -XX:Tiered* -XX:*Inline* -XX:*CodeCache* -XX:Use* \
                   -XX:Print* -XX:Unlock* -XX:Parallel* -XX:*Perf* -XX:AlwaysPreTouch",
        treatment: Harmless,
        text: "they tune the garbage collector and the compiler",
    },
    InputRow {
        patterns: "-XX:OnOutOfMemoryError=*kill* -XX:ExitOnOutOfMemoryError \
                   -XX:CrashOnOutOfMemoryError",
        treatment: Harmless,
        text: "zkd exits if an allocation fails",
    },
    InputRow {
        patterns: "-Dcom.sun.management.jmxremote* JMX*",
        treatment: Harmless,
        text: "they open no JMX port by themselves",
    },
    InputRow {
        patterns: "-server -cp -classpath --class-path --add-* -Xshare* -XX:SharedArchiveFile \
                   -XX:ErrorFile -Dfile.encoding -Djava.awt.headless -Djava.io.tmpdir \
                   -Djava.security.egd -Dlog4j2.formatMsgNoLookups -Dkafka.logs.dir JAVA JAVA_HOME \
                   CLASSPATH ZOOMAIN ZK_CLIENT_HEAP ZOOKEEPER_HOME PATH LANG LC_* MALLOC_ARENA_MAX",
        treatment: Harmless,
        text: "they set up the JVM",
    },
    InputRow {
        patterns: "ZOOBIN* ZOOKEEPER_PREFIX ZOO_CMD ZOO_DATADIR* ZOO_DATALOGDIR _ZOO_DAEMON_OUT \
                   LIBPATH GREP KILL STAT USER HOSTNAME OSTYPE BASH* SHELLOPTS SHLVL PWD OLDPWD _ \
                   IFS LINENO EPOCH* RANDOM SRANDOM SECONDS HISTCMD PIPESTATUS OPTIND OPTERR PS4 \
                   PPID UID EUID",
        treatment: Harmless,
        text: "Apache's scripts or the shell set them",
    },
];

/// Returns true if TLS may be in use. Checking the ports is not enough, because a dynamic file can
/// open a TLS port.
fn has_key_store(config: &Config) -> bool {
    let sides = [&config.tls.clients, &config.tls.servers];
    sides.iter().any(|side| side.key_store.location.is_some())
}
