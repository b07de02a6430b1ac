//! Tests what a lab keeps of a configuration, and what it rejects.

use std::fs;

use tempfile::TempDir;

use super::*;

const ENSEMBLE: &str = "tickTime=500\ninitLimit=7\nsyncLimit=3\ndataDir=/srv/prod-zk/data\n\
                        server.1=prod1:2888:3888\nserver.2=prod2:2888:3888\n";

/// Imports `conf/zoo.cfg` from a directory with these files.
fn import(files: &[(&str, &str)]) -> (Result<LabImport, LabError>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }
    (
        LabImport::open(&[dir.path().join("conf/zoo.cfg")], None),
        dir,
    )
}

#[test]
fn nothing_of_the_original_host_reaches_the_settings_and_all_of_it_is_named() {
    let lines = [
        "clientPortAddress=prod1",
        "secureClientPortAddress=prod1",
        "admin.serverAddress=prod1",
        "peerType=prod",
        "dataLogDir=/srv/prod-zk/logs",
        "ssl.quorum.crl.location=/prod/crl",
        "DigestAuthenticationProvider.superDigest=super:prod",
    ];
    let flags = [
        "zookeeper.log.dir=/prod/log",
        "java.rmi.server.hostname=prod1",
        "zookeeper.ssl.crl.location=/prod/crl",
    ];
    let text = format!("\u{feff}{ENSEMBLE}{}\n", lines.join(" \r\n"));
    let script = format!(
        "export SERVER_JVMFLAGS=\"-Xmx2g -Xloggc:/p -Djute.maxbuffer=9 -D{}\"\r\n",
        flags.join(" -D")
    );

    let (import, _dir) = import(&[("conf/zoo.cfg", &text), ("conf/java.env", &script)]);
    let config = import.unwrap().config.unwrap();
    let notes = config.notes.join("\n");
    assert!(
        !format!(
            "{:?}{:?}{notes}",
            config.settings.config, config.settings.jvm
        )
        .contains("prod"),
        "{config:?}"
    );
    for entry in lines.iter().chain(&flags) {
        assert!(
            notes.contains(entry.split('=').next().unwrap()),
            "{entry}: {notes}"
        );
    }
    assert_eq!(config.settings.jvm, ["-Xmx2g", "-Djute.maxbuffer=9"]);
}

#[test]
fn given_settings_precede_the_file_and_the_file_precedes_the_defaults_of_the_lab() {
    let (import, _dir) = import(&[("conf/zoo.cfg", &format!("{ENSEMBLE}maxClientCnxns 9"))]);
    let mut settings = Settings::default();
    settings.add_unless_set("initLimit", "20");
    import
        .unwrap()
        .config
        .unwrap()
        .add_settings_to(&mut settings);

    let entries = settings
        .config
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    assert_eq!(
        Vec::from_iter(entries).join(" "),
        "syncLimit=3 maxClientCnxns=9 autopurge.purgeInterval=0 reconfigEnabled=false \
         maxSessionTimeout=-1 initLimit=20"
    );
}

#[test]
fn dynamic_file_and_data_are_found_beside_a_copied_configuration() {
    let text = format!("{ENSEMBLE}dynamicConfigFile=/etc/prod-zk/zoo.cfg.dynamic.1a");
    let members =
        "server.0=a:1:2;3\nserver.4=b:1:2:observer;3\nserver.7=c:1:2;3;4\nserver.8=d:1:2;3";
    let (import, dir) = import(&[
        ("conf/zoo.cfg", &text),
        ("conf/zoo.cfg.dynamic.1a", members),
        ("data/version-2/snapshot.0", ""),
    ]);

    let import = import.unwrap();
    assert_eq!(import.data.unwrap().dir, dir.path().join("conf/../data"));
    let config = import.config.unwrap();
    assert_eq!(
        config.shape.to_string(),
        "3 voters, 1 observer, tickTime 500 ms"
    );
    assert!(config.notes[1].ends_with("server.0 is n1, server.7 is n2, server.8 is n3"));
    assert!(
        config
            .settings
            .config
            .iter()
            .any(|(key, _)| key == "secureClientPort")
    );
}

#[test]
fn what_a_lab_cannot_copy_is_rejected_with_its_line() {
    for (line, reason) in [
        ("server.3=", "server.3"),
        ("tickTime=0", "from 1 to 60000"),
        ("tickTime=60001", "from 1 to 60000"),
        ("group.1=1\ngroup.2=2", "majority"),
        ("dynamicConfigFile=/prod/list", "was not found"),
        ("dataLogDir=/prod/logs", "no transaction log"),
        ("dataLogDir=/prod/data", "no transaction log"),
        ("oraclePath=/prod/oracle", "was not found"),
        ("a=\\u12", "invalid escape"),
    ] {
        let text = format!("{ENSEMBLE}{line}");
        let (import, _dir) = import(&[("conf/zoo.cfg", &text), ("data/snapshot.0", "")]);
        let cause = import.unwrap_err().cause;
        assert!(
            cause.contains("zoo.cfg:7") && cause.contains(reason),
            "{line}: {cause}"
        );
    }

    let one_group = format!("{ENSEMBLE}group.1=1:2\nweight.1=2\nweight.2=2\ntickTime=60000");
    assert!(import(&[("conf/zoo.cfg", &one_group)]).0.is_ok());
}

#[test]
fn commands_of_a_script_are_named_and_not_run() {
    let script = "JVMFLAGS=-Djute.maxbuffer=9\ntouch \"$ZOOCFGDIR/ran\"\n";
    let (import, dir) = import(&[("conf/zoo.cfg", ENSEMBLE), ("conf/java.env", script)]);

    let config = import.unwrap().config.unwrap();
    assert!(!dir.path().join("conf/ran").exists());
    assert!(config.notes.iter().any(|note| note.contains("java.env:2")));
    let error = config.explain(LabError::usage("jute.maxbuffer=9: too small"));
    assert!(
        error
            .hint
            .unwrap()
            .ends_with("java.env:1 sets jute.maxbuffer")
    );
}

#[test]
fn copy_of_the_data_precedes_the_original_and_is_named() {
    let original = tempfile::tempdir().unwrap();
    let data = original.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::write(data.join("snapshot.0"), "").unwrap();
    let text = format!("dataDir={}\njute.maxbuffer=9", data.display());

    let (alone, _dir) = import(&[("conf/zoo.cfg", &text)]);
    assert_eq!(alone.unwrap().data.unwrap().dir, data);

    let (copied, dir) = import(&[("conf/zoo.cfg", &text), ("conf/data/snapshot.5", "")]);
    let notes = copied.unwrap().config.unwrap().notes.join("\n");
    assert!(notes.contains(&format!(
        "snapshots: 1 from {}/conf/data;",
        dir.path().display()
    )));
    assert!(notes.contains("Apache ignores them in zoo.cfg: jute.maxbuffer"));
}

/// Returns the settings of a lab that has these options, and imports these lines and flags.
fn settings_of(lines: &str, flags: &str, mut settings: Settings) -> Settings {
    let text = format!("{ENSEMBLE}{lines}");
    let script = format!("SERVER_JVMFLAGS='{flags}'");
    let (import, _dir) = import(&[("conf/zoo.cfg", &text), ("conf/java.env", &script)]);
    import
        .unwrap()
        .config
        .unwrap()
        .add_settings_to(&mut settings);
    settings
}

#[test]
fn zkd_must_accept_the_settings_that_the_lab_leaves_out() {
    for (lines, flags, rejected) in [
        ("metricsProvider.httpsPort=7443", "", Some("httpsPort")),
        (
            "DigestAuthenticationProvider.superDigest=x",
            "",
            Some("superDigest"),
        ),
        (
            "sslQuorum=true\nssl.quorum.context.supplier.class=a.B",
            "",
            Some("supplier"),
        ),
        (
            "",
            "-Dzookeeper.DigestAuthenticationProvider.superDigest=x",
            Some("superDigest"),
        ),
        (
            "metricsProvider.httpPort=7000\n4lw.commands.whitelist=ruok",
            "-Xloggc:/p -Da=b",
            None,
        ),
        (
            "sslQuorum=true\nssl.quorum.keyStore.location=/a\nssl.quorum.crl=true",
            "",
            None,
        ),
    ] {
        let settings = settings_of(lines, flags, Settings::default());
        assert!(settings.warnings_for(false, 500).is_ok(), "{lines}{flags}");

        let cause = settings
            .warnings_for(true, 500)
            .err()
            .map(|error| error.cause);
        assert_eq!(
            cause.is_some(),
            rejected.is_some(),
            "{lines}{flags}: {cause:?}"
        );
        assert!(
            cause
                .unwrap_or_default()
                .contains(rejected.unwrap_or_default())
        );
    }

    let mut given = Settings::default();
    given.add_unless_set("metricsProvider.httpsPort", "");
    let settings = settings_of("metricsProvider.httpsPort=7443", "", given);
    assert!(settings.warnings_for(true, 500).is_ok());
}

#[test]
fn original_super_user_stays_if_the_lab_has_its_password() {
    let entry = "DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
    for (lines, flags) in [(entry, String::new()), ("", format!("-Dzookeeper.{entry}"))] {
        for (identity, is_kept) in [("digest:super:test", true), ("digest:super:other", false)] {
            let given = Settings {
                auth: vec![identity.to_owned()],
                ..Settings::default()
            };
            let settings = settings_of(lines, &flags, given);
            assert_eq!(settings.allows_lab_super_user(), !is_kept, "{identity}");
        }
    }
}
