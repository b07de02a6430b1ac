//! Tests of the table of launch inputs.

use zkd_proto::prng::Prng;

use super::*;
use crate::FLAG_VARIABLES;

/// The variables in `zkServer.sh` and `zkEnv.sh` of Apache ZooKeeper 3.4 to 3.10, except for the
/// scripts' local ones in lower case. `scripts/interop` compares the table with a real script.
const APACHE_VARIABLES: &str = "BASH_REMATCH BASH_SOURCE CLASSPATH CLIENT_JVMFLAGS GREP HOSTNAME \
    JAVA JAVA_HOME JMXAUTH JMXDISABLE JMXHOSTNAME JMXLOCALONLY JMXLOG4J JMXPORT JMXSSL JVMFLAGS \
    KILL LIBPATH OSTYPE SERVER_JVMFLAGS STAT USER ZK_CLIENT_HEAP ZK_SERVER_HEAP ZOOBIN ZOOBINDIR \
    ZOOCFG ZOOCFGDIR ZOOKEEPER_PREFIX ZOOMAIN ZOOPIDFILE ZOO_CMD ZOO_DATADIR ZOO_DATADIR_AUTOCREATE \
    ZOO_DATADIR_AUTOCREATE_DISABLE ZOO_DATALOGDIR ZOO_LOG4J_PROP ZOO_LOG_DIR ZOO_LOG_FILE \
    ZOO_NOEXEC _ZOO_DAEMON_OUT";

fn warnings(arguments: &str) -> Vec<String> {
    let place = SourceLocation::without_line("JVMFLAGS");
    let inputs = option_inputs(&crate::split_jvm_arguments(arguments), &place);
    Vec::from_iter(launch_warnings(&inputs).iter().map(ToString::to_string))
}

#[test]
fn every_variable_of_apaches_scripts_has_a_row() {
    let row = |name| {
        let place = SourceLocation::without_line(name);
        LaunchInput::new(InputKind::Variable, name, place).row()
    };
    assert!(row("ZOO_FROBNICATE").is_none());

    for name in APACHE_VARIABLES.split(' ') {
        assert!(row(name).is_some(), "{name} has no row");
    }
    for name in FLAG_VARIABLES {
        let is_applied = row(name).is_some_and(|row| matches!(row.treatment, Treatment::Apply));
        let is_internal = name == crate::DEBIAN_FLAGS_VARIABLE;
        assert!(is_applied || is_internal, "{name}");
    }
}

#[test]
fn no_row_hides_a_pattern_of_a_later_row() {
    for row in ROWS {
        for pattern in row.patterns.split_whitespace() {
            let kind = match pattern.contains(char::is_lowercase) {
                true => InputKind::Argument,
                false => InputKind::ScriptVariable,
            };
            let place = SourceLocation::without_line("");
            let input = LaunchInput::new(kind, &pattern.replace('*', "q"), place);
            assert_eq!(input.row().unwrap().text, row.text, "{pattern}");
        }
    }
}

#[test]
fn generated_unknown_flags_are_each_named_once_and_without_their_values() {
    let mut prng = Prng::new(117);
    for _ in 0..50 {
        let starts = ["-D", "-Dcom.example.", "-X", "-XX:+", "-XX:", "--", "-"];
        let names =
            (0..6).map(|index| format!("{}q{index}w{}", prng.pick(&starts), prng.below(99)));
        let names = Vec::from_iter(names);

        let mut arguments = String::new();
        for name in names.iter().chain(&names[..3]) {
            let value = prng.pick(&["", "=hunter2", "=a=hunter2"]);
            let other = prng.pick(&["", "-XX:+UseG1GC", "-cp /q.jar", "-Djute.maxbuffer=9"]);
            arguments += &format!("{name}{value} {other} ");
        }

        let expected = names
            .iter()
            .map(|name| format!("JVMFLAGS: ignoring {name}: zkd does not know this JVM option"));
        assert_eq!(warnings(&arguments), Vec::from_iter(expected));
    }
}

#[test]
fn flags_that_lose_nothing_are_silent() {
    let of_apache = "-XX:+HeapDumpOnOutOfMemoryError -XX:OnOutOfMemoryError=kill \
        -Dcom.sun.management.jmxremote -Dcom.sun.management.jmxremote.local.only=false";
    let of_kafka = "-Xms512M -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:MaxInlineLevel=15 \
        -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent \
        -Djava.awt.headless=true -Xlog:gc*:file=/l/gc.log:time,tags -Xloggc:/l -XX:+PrintGCDetails";
    let for_parser = "-Dzookeeper.snapCount=9 -Dzookeeper.frobnicate=1 -DsnapCount=9 \
        -Djava.net.preferIPv4Stack=true -Dzookeeper.client.secure=true";
    for arguments in [of_apache, of_kafka, for_parser] {
        assert_eq!(warnings(arguments), [""; 0]);
    }
}

#[test]
fn inputs_of_one_row_share_a_warning_that_names_the_replacement() {
    for (arguments, start, replacement) in [
        (
            "-Xmx1g -XX:MaxRAMPercentage=50",
            "-Xmx1g, -XX:MaxRAMPercentage:",
            "memorySoftLimitBytes",
        ),
        ("-javaagent:/a.jar=7", "-javaagent:/a.jar:", "Prometheus"),
        ("-Dzookeeper.root.logger=WARN", "-Dzookeeper", "ZKD_LOG"),
        ("-Dcom.sun.management.jmxremote.port=1", "-Dcom", "mntr"),
        ("-Djute.maxBuffer=9", "-Djute.maxBuffer:", "jute.maxbuffer"),
        ("-XX:OnOutOfMemoryError=/page", "-XX:OnOut", "does not know"),
    ] {
        let found = warnings(arguments);
        assert_eq!(found.len(), 1, "{found:?}");
        let is_named = found[0].starts_with(&format!("JVMFLAGS: ignoring {start}"));
        assert!(is_named && found[0].contains(replacement), "{found:?}");
    }
}
