//! Tests of the variables of Bitnami's and Confluent's images.

use zkd_proto::ids::ServerId;

use super::*;
use crate::{ContainerEnvConfig, FourLetterWord, LearnerType};

/// Loads assignments that are separated by `|`, as the image does with or without `zoo.cfg`.
/// A name that starts with a slash is the path of a vendor's file.
fn load(assignments: &str, zoo_cfg: Option<&str>) -> Result<(Config, String), ConfigError> {
    let pairs = assignments.split('|').filter_map(|it| it.split_once('='));
    let pairs = Vec::from_iter(pairs.chain([("ZOO_TICK_TIME", "2000")]));
    let names = Vec::from_iter(pairs.iter().map(|it| it.0.to_owned()));
    let variables = |name: &str| Some(pairs.iter().find(|it| it.0 == name)?.1.to_owned());
    let image = ContainerEnvConfig::from_env(&variables)?.unwrap();
    let flags = env::jvm_flags(&variables);
    let variables = ImageVariables::new(&names, &variables);
    let file = Some("zoo.cfg").zip(zoo_cfg);
    let mut sources = ImageSources::new(&variables, image.properties, flags, file)?;
    for (path, text) in pairs.iter().filter(|(name, _)| name.starts_with('/')) {
        sources.add_vendor_file(path, text)?;
    }

    let my_id = variables.server_id().unwrap_or(&image.my_id);
    let (config, _) = sources.parse()?.config.with_my_id(my_id, "myid")?;
    let (config, _) = variables.add_users(config)?;
    sources.check_protections(&config)?;
    let warnings = variables.check(&config, zoo_cfg.is_some())?;
    Ok((config, warnings.iter().map(ToString::to_string).collect()))
}

/// Returns the configuration from variables that must cause no warning.
fn config(assignments: &str) -> Config {
    let (config, warnings) = load(assignments, None).expect(assignments);
    assert_eq!(warnings, "", "{assignments}");
    config
}

fn value(assignments: &str, key: &str) -> Option<String> {
    (settings::find(key).unwrap().format_value)(&config(assignments))
}

#[test]
fn every_table_names_a_setting() {
    let features = FEATURES.iter().flat_map(|it| it.variables);
    let keys = KEYS.iter().chain(SWITCHES).chain(features).map(|it| it.1);
    let defaults = FEATURES.iter().flat_map(|it| it.defaults);
    let defaults = defaults.chain(VENDORS.iter().flat_map(|it| it.defaults));
    let keys = keys.chain(defaults.map(|it| it.0));
    for key in keys.filter(|key| !key.starts_with("authProvider.")) {
        assert!(settings::find(key).is_some(), "{key}");
    }
}

#[test]
fn every_key_has_a_variable_in_both_images() {
    for key in settings::all().map(|setting| setting.key) {
        let name = key.replace(['.', '-'], "_");
        let confluent = format!("ZOOKEEPER_{}", name.to_ascii_uppercase());
        assert_eq!(key_of(&confluent).as_deref(), Some(key));
        assert_eq!(key_of(&format!("ZOO_CFG_{name}")).as_deref(), Some(key));
    }
}

#[test]
fn applies_variables_unless_the_official_ones_are_set() {
    for row in [
        "ZOOKEEPER_TICK_TIME=500 -> tickTime=500",
        "ZOOKEEPER_TICK_TIME=500|ZOO_TICK_TIME=700 -> tickTime=700",
        "ZOOKEEPER_SNAP_COUNT=5|ZOO_CFG_EXTRA=snapCount=7 -> snapCount=7",
        "ZOOKEEPER_AUTOPURGE_SNAP_RETAIN_COUNT=9 -> autopurge.snapRetainCount=9",
        "ZOO_AUTOPURGE_RETAIN_COUNT=8 -> autopurge.snapRetainCount=8",
        "ZOO_CFG_maxCnxns=4|ZOO_MAX_CNXNS=5 -> maxCnxns=4",
        "ZOO_CFG_metricsProvider_httpPort=1|ZOO_ENABLE_PROMETHEUS_METRICS=1 -> \
         metricsProvider.httpPort=1",
        "ZOO_CFG_tickTime=500|ZOO_TICK_TIME=700 -> tickTime=700",
        "ZOO_CFG_tickTime=500|ZOO_TICK_TIME=700|ZKD_IMAGE_TARGET=bitnami|ALLOW_ANONYMOUS_LOGIN=1 \
         -> tickTime=500",
        "ZOO_RECONFIG_ENABLED=yes -> reconfigEnabled=true",
        "ZOO_ADMINSERVER_ENABLED=true|ZOO_ENABLE_ADMIN_SERVER=no -> admin.enableServer=false",
        "ZOO_ENABLE_PROMETHEUS_METRICS=yes -> metricsProvider.httpPort=7000",
        "ZOO_ENABLE_PROMETHEUS_METRICS=1|ZOO_PROMETHEUS_METRICS_PORT_NUMBER=9141 -> \
             metricsProvider.httpPort=9141",
    ] {
        let (assignments, line) = row.split_once(" -> ").unwrap();
        let (key, expected) = line.split_once('=').unwrap();
        assert_eq!(value(assignments, key).as_deref(), Some(expected), "{row}");
    }
    let unused = "ZOO_TLS_CLIENT_ENABLE=no|ZOO_TLS_PORT_NUMBER=1";
    assert_eq!(config(unused).tls.client_port, None);
}

#[test]
fn applies_four_letter_words() {
    let allows = |assignments, word| config(assignments).four_letter_whitelist.allows(word);
    assert!(!allows("", FourLetterWord::Mntr));
    assert!(allows("ALLOW_ANONYMOUS_LOGIN=yes", FourLetterWord::Mntr));
    for assignments in [
        "KAFKA_OPTS=-Xmx1g -Dzookeeper.4lw.commands.whitelist=ruok",
        "ZOOKEEPER_4LW_COMMANDS_WHITELIST=srvr,ruok",
        "ALLOW_ANONYMOUS_LOGIN=yes|ZOO_4LW_COMMANDS_WHITELIST=srvr, ruok",
    ] {
        assert!(allows(assignments, FourLetterWord::Ruok), "{assignments}");
        assert!(!allows(assignments, FourLetterWord::Mntr), "{assignments}");
    }
}

#[test]
fn every_combination_of_id_members_and_port_has_its_client_port() {
    for id in ID_VARIABLES {
        for (members, count) in [
            ("", 0),
            ("ZOO_SERVERS=a:1:2", 0),
            ("ZOO_SERVERS=a:1:2,b:1:2,c:1:2", 3),
            ("ZOO_SERVERS=a:1:2::7 b:1:2::2", 2),
            ("ZOO_SERVERS=server.1=a:1:2 server.2=b:1:2", 2),
            ("ZOOKEEPER_SERVERS=a:1:2; b:1:2;c:1:2;", 3),
            ("ZOOKEEPER_SERVERS=server.2=b:1:2", 1),
        ] {
            for port in ["", "ZOO_PORT", "ZOO_PORT_NUMBER", "ZOOKEEPER_CLIENT_PORT"] {
                let assignments = format!("{id}=2|{members}|{port}=32181");
                let config = config(&assignments);
                let expected = if port.is_empty() { 2181 } else { 32181 };
                assert_eq!(config.client_port, Some(expected), "{assignments}");
                assert_eq!(config.my_id, Some(ServerId(2)), "{assignments}");
                assert_eq!(config.servers.servers.len(), count, "{assignments}");
                let host = config.my_spec().map(|it| it.first_address().host.as_str());
                assert_eq!(host, (count > 0).then_some("b"), "{assignments}");
            }
        }
    }
}

#[test]
fn keeps_observers_and_an_ensemble_of_one() {
    let observer = config("ZOO_SERVER_ID=3|ZOO_SERVERS=a:1:2,b:1:2,[::1]:1:2:observer");
    assert_eq!(observer.peer_type, LearnerType::Observer);
    let lines = config("ZOO_STANDALONE_ENABLED=false")
        .servers
        .member_lines();
    assert_eq!(
        lines,
        "server.1=localhost:2888:3888:participant;0.0.0.0:2181\n"
    );
}

#[test]
fn a_secure_port_alone_closes_the_plain_one_only_in_confluents_image() {
    let confluent = "ZOOKEEPER_SECURE_CLIENT_PORT=2182|ZOOKEEPER_SSL_KEYSTORE_LOCATION=/k.jks|\
                         ZOOKEEPER_SSL_TRUSTSTORE_LOCATION=/t.jks";
    let bitnami = "ZOO_TLS_CLIENT_ENABLE=yes|ZOO_TLS_CLIENT_KEYSTORE_FILE=/k.jks|\
                       ZOO_TLS_CLIENT_TRUSTSTORE_FILE=/t.jks";
    let ports = |config: Config| (config.client_port, config.tls.client_port);
    assert_eq!(ports(config(confluent)), (None, Some(2182)));
    assert_eq!(ports(config(bitnami)), (Some(2181), Some(3181)));
}

#[test]
fn a_warning_explains_each_ignored_variable() {
    for (assignments, expected) in [
        ("ZOO_SERVER_PASSWORDS=secret", "ZOO_ENABLE_AUTH=yes"),
        ("ALLOW_ANONYMOUS_LOGIN=no", "anonymous clients can write"),
        (
            "ZKD_IMAGE_TARGET=server|ZOO_SERVER_ID=1",
            "--target bitnami",
        ),
        (
            "ZKD_IMAGE_TARGET=server|ZOOKEEPER_CLIENT_PORT=1",
            "--target confluent",
        ),
        ("ZOO_SKIP_ACL=yes", "skipACL"),
        ("ZOOKEEPER_DATA_DIR=/elsewhere", "ZOO_DATA_DIR"),
        ("ZOO_MY_ID=1|ZOO_SERVER_ID=2", "ZOO_MY_ID"),
        ("ZOO_SERVERS=server.1=a:1:2;3|ZOO_PORT=4", "ZOO_SERVERS"),
    ] {
        let (config, text) = load(assignments, None).unwrap();
        assert!(
            text.contains(expected) && !text.contains("secret"),
            "{text}"
        );
        assert!(!config.skip_acl && config.data_dir.as_os_str() == "/data");
    }
    let (_, text) = load("ZOOKEEPER_TICK_TIME=1", Some("dataDir=/d")).unwrap();
    assert!(text.contains("zoo.cfg takes precedence"), "{text}");
}

#[test]
fn no_default_of_an_image_overrides_a_flag_that_closes_ports() {
    let flags = "-Dzookeeper.admin.enableServer=false -Djava.net.preferIPv4Stack=true";
    for target in ["server", "bitnami", "confluent"] {
        let presets = "ZOO_ADMINSERVER_ENABLED=true|ALLOW_ANONYMOUS_LOGIN=yes";
        let image = format!("ZKD_IMAGE_TARGET={target}|{presets}");
        assert!(load(&image, None).unwrap().0.admin.enabled, "{target}");

        for name in FLAG_VARIABLES.iter().chain(&["JVMFLAGS"]) {
            for file in [None, Some("dataDir=/d")] {
                let assignments = format!("{image}|{name}={flags}");
                let (config, _) = load(&assignments, file).unwrap();
                let is_closed = !config.admin.enabled && config.is_ipv4_only;
                assert!(is_closed, "{assignments} {file:?}");
            }
        }
    }
}

#[test]
fn variables_of_the_official_image_and_of_kubernetes_change_nothing() {
    for assignment in [
        "ZOO_LOG_DIR=/logs",
        "ZOO_CONF_DIR=/conf",
        "ZOO_MAX_CLIENT_CNXNS=60",
        "ZOOKEEPER_PREFIX=/opt",
        "ZOOKEEPER_SECURE_CLIENT_PORT=tcp://127.0.0.1:2281",
        "ZOOKEEPER_CLIENT_PORT_2181_TCP_PORT=2181",
        "ZOO_ENABLE_AUTH=",
    ] {
        assert_eq!(config(assignment), config(""), "{assignment}");
    }
}

#[test]
fn a_requested_protection_must_be_configured() {
    let incomplete = ["ZOO_ENABLE_AUTH=yes", "ZOO_ENABLE_QUORUM_AUTH=yes"];
    let custom = "ZOOKEEPER_AUTH_PROVIDER_1=com.example.Provider";
    for assignment in incomplete.into_iter().chain([custom]) {
        load(assignment, None).expect_err(assignment);
    }
    for assignment in incomplete.into_iter().chain([
        "KAFKA_OPTS=-Djava.security.auth.login.config=/j",
        "ZOO_TLS_CLIENT_ENABLE=true",
        "ZOO_TLS_QUORUM_ENABLE=true",
        "ZOOKEEPER_SECURE_CLIENT_PORT=2182",
        "ZOOKEEPER_SSL_QUORUM=true",
        "ZOOKEEPER_SERVERS=a:1:2;b:1:2",
    ]) {
        load(assignment, Some("dataDir=/d")).expect_err(assignment);
    }
    let jaas = "KAFKA_OPTS=-Djava.security.auth.login.config=/j";
    let (_, text) = load(&format!("ZOO_ENABLE_AUTH=yes|{jaas}"), None).unwrap();
    assert!(text.contains("does not restrict"), "{text}");
}

#[test]
fn a_mounted_file_must_have_each_protection_that_a_variable_turns_on() {
    let enforcing = "dataDir=/d\nenforce.auth.enabled=true\nenforce.auth.schemes=digest";
    for variable in [
        "KAFKA_OPTS=-Xmx1g -Dzookeeper.enforce.auth.enabled",
        "ZOO_CFG_enforce_auth_enabled",
        "ZOOKEEPER_ENFORCE_AUTH_ENABLED",
    ] {
        let error = load(&format!("{variable}=true"), Some("dataDir=/d")).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("without enforce.auth.enabled=true"),
            "{error}"
        );
        load(&format!("{variable}=true"), Some(enforcing)).unwrap();
        load(&format!("{variable}=false"), Some(enforcing)).unwrap();
    }
}

#[test]
fn one_error_names_every_setting_that_a_mounted_file_lacks() {
    let lines = [
        "java.security.auth.login.config=/j",
        &format!("authProvider.sasl={SASL_PROVIDER}"),
        "quorum.auth.enableSasl=true",
        "quorum.auth.learnerRequireSasl=true",
        "quorum.auth.serverRequireSasl=true",
    ];
    let assignments = "ZOO_ENABLE_AUTH=yes|ZOO_SERVER_USERS=a|ZOO_ENABLE_QUORUM_AUTH=yes";
    let with = |count| {
        load(
            assignments,
            Some(&format!("dataDir=/d\n{}", lines[..count].join("\n"))),
        )
    };
    for count in 0..lines.len() {
        let error = with(count).unwrap_err().to_string();
        for (index, line) in lines.iter().enumerate() {
            let (key, _) = line.split_once('=').unwrap();
            assert_eq!(error.contains(key), index >= count, "{key}: {error}");
        }
    }
    assert_eq!(with(lines.len()).unwrap().0.auth.root_users, ["a"]);
}

#[test]
fn each_user_needs_one_password_which_is_taken_literally() {
    let (users, passwords) = (
        ["a", "b-2", "c/d@E.F"],
        ["secret\"}", "secret\\n", "secret${0}"],
    );
    for separator in [",", ";", " ", ", "] {
        for (named, given) in (0..16).map(|it| (it / 4, it % 4)) {
            let assignments = format!(
                "ZOO_ENABLE_AUTH=yes|ZOO_SERVER_USERS={}|ZOO_SERVER_PASSWORDS={}",
                users[..named].join(separator),
                passwords[..given].join(separator)
            );
            if named != given || named == 0 {
                let error = load(&assignments, None).unwrap_err().to_string();
                assert!(error.contains("ZOO_SERVER_PASSWORDS") && !error.contains("secret"));
                continue;
            }
            let auth = config(&assignments).auth;
            let expected = (0..named).map(|it| (users[it].to_owned(), passwords[it].into()));
            assert_eq!(auth.jaas.users("Server"), expected.collect());
            assert_eq!(auth.root_users, users[..named]);
        }
    }
    let invalid = "ZOO_ENABLE_AUTH=yes|ZOO_SERVER_USERS=a@b@c|ZOO_SERVER_PASSWORDS=p";
    assert!(
        load(invalid, None)
            .unwrap_err()
            .to_string()
            .contains("invalid user name")
    );
}

#[test]
fn a_target_has_its_vendors_defaults_unless_a_variable_is_set() {
    let bitnami = "ZKD_IMAGE_TARGET=bitnami|ALLOW_ANONYMOUS_LOGIN=yes";
    let confluent = "ZKD_IMAGE_TARGET=confluent|ZOO_TICK_TIME=";
    for (target, default) in [
        ("ZKD_IMAGE_TARGET=server", 5),
        (bitnami, 10),
        (confluent, 10),
    ] {
        assert_eq!(config(target).init_limit, default);
        for name in [
            "ZOO_INIT_LIMIT",
            "ZOOKEEPER_INIT_LIMIT",
            "ZOO_CFG_EXTRA=initLimit",
        ] {
            for limit in [5, 7, 10] {
                assert_eq!(
                    config(&format!("{target}|{name}={limit}")).init_limit,
                    limit
                );
            }
        }
    }
    assert_eq!(config(confluent).tick_time_ms, 3000);
}

#[test]
fn bitnamis_target_admits_anonymous_clients_only_on_request() {
    for name in ["ALLOW_ANONYMOUS_LOGIN", "ALLOW_EMPTY_PASSWORD"] {
        for (value, starts) in [("", false), ("no", false), ("off", false), ("Yes", true)] {
            let loaded = load(&format!("ZKD_IMAGE_TARGET=bitnami|{name}={value}"), None);
            assert_eq!(loaded.is_ok(), starts, "{name}={value}");
        }
    }
}

#[test]
fn only_known_variables_are_read_from_files() {
    let names = [
        "SSL_CERT",
        "ZOO_TLS_CLIENT_KEYSTORE",
        "ZOO_CLIENT_PASSWORD",
        "ZOO_ENABLE_AUTH",
        "ZOO_SERVERS",
        "ZOO_TICK_TIME",
    ];
    let variables = ImageVariables::new(&names.map(|it| format!("{it}_FILE")), &|_| {
        Some("/f".into())
    });
    assert_eq!(Vec::from_iter(variables.files().map(|it| it.0)), names[2..]);
}

const TEMPLATE: &str = "/etc/confluent/docker/zookeeper.properties.template";

#[test]
fn no_pair_of_sources_drops_a_protection() {
    let flags = FLAG_VARIABLES
        .iter()
        .chain(&["JVMFLAGS", "SERVER_JVMFLAGS"]);
    let mut sources = Vec::from_iter(flags.map(|name| format!("{name}=-Dzookeeper.audit.enable")));
    sources.extend(
        [
            "ZOO_CFG_EXTRA=audit.enable",
            "ZOO_CFG_audit_enable",
            "ZOOKEEPER_AUDIT_ENABLE",
        ]
        .map(String::from),
    );
    let applied_count = sources.len();
    sources.extend(vendor_files::paths().map(|path| format!("{path}=audit.enable")));

    for (index, on) in sources.iter().enumerate() {
        assert_eq!(
            load(&format!("{on}=true"), None).is_ok(),
            index < applied_count,
            "{on}"
        );
        load(&format!("{on}=false"), None).expect(on);

        for off in sources.iter().filter(|other| *other != on) {
            let both = format!("{on}=true|{off}=false");
            load(&both, Some("dataDir=/d\naudit.enable=true")).expect(&both);
            for file in [
                None,
                Some("dataDir=/d"),
                Some("dataDir=/d\naudit.enable=false"),
            ] {
                match load(&both, file) {
                    Ok((config, _)) => assert!(config.auth.audit, "{both}"),
                    Err(error) => assert!(on.starts_with(&error.problems[0].place.name), "{error}"),
                }
            }
        }
    }
}

#[test]
fn a_vendors_file_stops_the_start_only_if_it_may_request_a_missing_protection() {
    let script = "/etc/confluent/docker/launch";
    for (path, text, starts) in [
        (
            TEMPLATE,
            "4lw.commands.whitelist=*\nclientPortAddress=0.0.0.0",
            true,
        ),
        (TEMPLATE, "clientPortAddress=127.0.0.1", false),
        (
            TEMPLATE,
            "{#\naudit.enable=true #}\n#audit.enable=true",
            true,
        ),
        (
            TEMPLATE,
            "{% if a %}audit.enable=true{% else %}audit.enable=false{% endif %}",
            false,
        ),
        (TEMPLATE, "audit.enable={% if a %}true{% endif %}", false),
        (TEMPLATE, "audit.enable={{ env['ON'] }}", false),
        (TEMPLATE, "audit.enable={{ env.get('OFF', 'true') }}", true),
        (
            TEMPLATE,
            "audit.enable={{ env.get('UNSET', 'true') }}",
            false,
        ),
        (TEMPLATE, "audit.enable={{ other }}", false),
        (TEMPLATE, "secureClientPort={{ env['UNSET'] }}", true),
        (TEMPLATE, "secureClientPort=2281", false),
        (
            TEMPLATE,
            "{% set keys = {'A': 'tickTime',\n'ON' : 'audit.enable'} -%}",
            false,
        ),
        (
            TEMPLATE,
            "{% set keys = {'UNSET': 'audit.enable'} %}{{key}}={{env[name]}}",
            true,
        ),
        (TEMPLATE, "{% include 'more' %}", false),
        (TEMPLATE, "{% if", false),
        (TEMPLATE, "authProvider.1=com.example.Provider", false),
        (TEMPLATE, "server.1=a:1:2", true),
        (TEMPLATE, "server.1=a:1:2\nserver.2=b:1:2", false),
        (
            script,
            "export KAFKA_OPTS='-Dzookeeper.audit.enable=true'",
            false,
        ),
        (
            script,
            "export ZOO_ENABLE_AUTH=\"${ZOO_ENABLE_AUTH:-yes}\"",
            false,
        ),
        (
            script,
            "export ZOO_ENABLE_AUTH=\"${ZOO_ENABLE_AUTH:-no}\"",
            true,
        ),
        (script, "# echo audit.enable=true", true),
    ] {
        let loaded = load(&format!("ON=true|OFF=false|{path}={text}"), None);
        assert_eq!(loaded.is_ok(), starts, "{text}");
    }
}

#[test]
fn only_bitnamis_words_turn_a_switch_on() {
    for value in ["yes", "TRUE", "1"] {
        assert!(config(&format!("ZOO_RECONFIG_ENABLED={value}")).reconfig_enabled);
    }
    for value in ["no", "False", "0", "off"] {
        let both = format!("ZOO_RECONFIG_ENABLED={value}|ZOO_ENABLE_AUTH={value}");
        assert_eq!(config(&both), config("ALLOW_ANONYMOUS_LOGIN=yes"));
    }
    for value in ["on", "y", "2", "\"yes\""] {
        let (config, warnings) = load(&format!("ZOO_RECONFIG_ENABLED={value}"), None).unwrap();
        assert!(
            !config.reconfig_enabled && warnings.contains("as no"),
            "{value}"
        );
        load(&format!("ZOO_TLS_CLIENT_ENABLE={value}"), None).expect_err(value);
    }
}

#[test]
fn bitnamis_target_opens_the_admin_port_for_health_checks_unless_the_user_decides() {
    let file = Some("dataDir=/d");
    for (more, file, expected) in [
        ("", None, Some(true)),
        ("", file, Some(true)),
        ("ZOO_ADMIN_SERVER_PORT_NUMBER=1", None, Some(true)),
        ("ZOO_ENABLE_ADMIN_SERVER=yes", None, Some(false)),
        ("ZOO_ENABLE_ADMIN_SERVER=no", None, None),
        ("ZOO_ENABLE_ADMIN_SERVER=no", file, None),
        ("", Some("dataDir=/d\nadmin.enableServer=false"), None),
        ("JVMFLAGS=-Dzookeeper.admin.enableServer=false", None, None),
        ("ZOO_ADMIN_SERVER_ADDRESS=0.0.0.0", None, None),
        ("ZOO_CFG_admin_needClientAuth=true", None, None),
    ] {
        let assignments = format!("ZKD_IMAGE_TARGET=bitnami|ALLOW_ANONYMOUS_LOGIN=yes|{more}");
        let admin = load(&assignments, file).unwrap().0.admin;
        assert_eq!(
            admin.enabled.then_some(admin.is_for_health_checks),
            expected,
            "{more}"
        );
        assert!(!admin.enabled || admin.address == "127.0.0.1", "{more}");
    }
}
