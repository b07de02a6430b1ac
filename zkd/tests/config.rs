//! Parses every `testdata/config/*.cfg` and compares the result with the `.txt` file of the same
//! name.
//!
//! `ZKD_REWRITE=1 cargo test --workspace --profile dev --test config` regenerates the `.txt` files;
//! review the diff. A leading comment `# myid N` supplies N as the contents of `myid`, and `#
//! dynamic NAME` supplies the file NAME from the same directory as the dynamic configuration.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use zkd_config::{Config, ConfigError, ConfigWarning};

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/config")
}

/// Returns the argument of the leading comment line that starts with `prefix`.
fn directive<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let mut comments = text.lines().take_while(|line| line.starts_with('#'));
    comments.find_map(|line| line.strip_prefix("# ")?.strip_prefix(prefix))
}

fn read(name: &str, text: &str) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
    let (mut config, mut warnings) = Config::parse(text, name)?;
    if let Some(dynamic) = directive(text, "dynamic ") {
        let text = fs::read_to_string(directory().join(dynamic))
            .expect("failed to read the dynamic configuration file");
        let more;
        (config, more) = config.with_dynamic(&text, dynamic)?;
        warnings.extend(more);
    }
    if let Some(id) = directive(text, "myid ") {
        let more;
        (config, more) = config.with_my_id(id, "myid")?;
        warnings.extend(more);
    }
    Ok((config, warnings))
}

fn outcome(name: &str, text: &str) -> String {
    match read(name, text) {
        Err(error) => format!("error:\n{error}\n"),
        Ok((config, warnings)) => {
            let mut out = String::new();
            for warning in warnings {
                writeln!(out, "warning: {warning}").unwrap();
            }
            let client = config.client_address();
            writeln!(
                out,
                "distributed: {}; clients: {client:?}",
                config.is_distributed()
            )
            .unwrap();
            // Prints only lines that differ from the defaults, to keep each transcript focused.
            let default = Config::default().effective_text();
            let is_new = |line: &&str| !default.lines().any(|other| other == *line);
            let effective = config.effective_text();
            for line in effective.lines().filter(is_new) {
                writeln!(out, "{line}").unwrap();
            }
            // The printed configuration must parse to the same settings.
            let (reparsed, _) = Config::parse(&effective, name).unwrap();
            let without_comments = |text: &str| {
                text.lines()
                    .filter(|line| !line.starts_with('#'))
                    .collect::<Vec<_>>()
                    .join("\n")
            };
            assert_eq!(
                without_comments(&reparsed.effective_text()),
                without_comments(&effective),
                "{name}"
            );
            out
        }
    }
}

#[test]
fn every_config_matches_its_transcript() {
    let mut files: Vec<PathBuf> = fs::read_dir(directory())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "cfg"))
        .collect();
    files.sort();
    assert!(files.len() > 10, "the test configurations are missing");
    for path in files {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let text = fs::read_to_string(&path).unwrap();
        let found = outcome(&name, &text);
        zkd_proto::golden::assert_golden(path.with_extension("txt"), &found);
    }
}

/// The effective configuration, when printed, is itself an equivalent configuration.
#[test]
fn effective_config_round_trips() {
    let text = "dataDir=/d\nclientPort=2182\nautopurge.purgeInterval=90m\nforceSync=no\n\
                snapshot.compression.method=snappy\n4lw.commands.whitelist=ruok, srvr\n\
                initLimit=10\nsyncLimit=5\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n\
                group.1=1:2\ngroup.2=3\nweight.1=2\n";
    let (config, _) = Config::parse(text, "zoo.cfg").unwrap();
    let shown = config.effective_text();
    let (reparsed, _) = Config::parse(&shown, "zoo.cfg").unwrap();
    assert_eq!(reparsed.effective_text(), shown);
    assert_eq!(reparsed.purge_interval_ms, 90 * 60_000);
    assert!(!reparsed.force_sync);
}

/// The listing shows each line of a file once, with its effective value or the reason why it is
/// ignored.
#[test]
fn listing_accounts_for_every_line() {
    let text = "clientPort=2181\ndataDir=/d\nsnapCount=1\ntickTme=2000\nelectionAlg=3\nsyncEnabled=false\n\
                DigestAuthenticationProvider.superDigest=super:xyz\ndataDir=/e\nmine=1\nserver.1=a:1:2\n";
    let parsed = Config::parse_with_extra(text, "zoo.cfg", Vec::new()).unwrap();
    let listing = parsed.config.annotated_effective_text(&parsed.lines);
    let (used, rest) = listing.split_once("\n# Ignored:\n").unwrap();
    let (ignored, defaults) = rest.split_once("\n# Defaults:\n").unwrap();
    assert_eq!(
        used,
        "# Used:\ndataDir=/e\nclientPort=2181\nsnapCount=2\n\
         #DigestAuthenticationProvider.superDigest=(hidden)\nserver.1=a:1:2:participant\nelectionAlg=3\n"
    );
    assert_eq!(
        ignored,
        "# zoo.cfg:2: dataDir=/d: overridden by zoo.cfg:8\n\
         # zoo.cfg:4: tickTme=2000: probably a typo for tickTime\n\
         # zoo.cfg:6: syncEnabled=false: not implemented in zkd\n\
         # zoo.cfg:9: mine=(hidden): unknown key\n"
    );
    assert!(
        defaults.starts_with("dataLogDir=/e\ntickTime=3000\n"),
        "{defaults}"
    );
    let (reparsed, _) = Config::parse(&listing, "zoo.cfg").unwrap();
    assert_eq!(reparsed.snap_count, 2);
}

/// The sample configurations in `configs/` parse without warnings.
#[test]
fn sample_configs_are_valid() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs");
    for (name, distributed) in [("standalone.cfg", false), ("ensemble.cfg", true)] {
        let text = fs::read_to_string(dir.join(name)).unwrap();
        let (config, warnings) = Config::parse(&text, name).unwrap();
        assert_eq!(warnings, [], "{name}");
        assert_eq!(config.is_distributed(), distributed, "{name}");
        assert!(
            config.purge_interval_ms > 0,
            "{name}: samples ship with the purge on"
        );
    }
}

#[test]
fn a_secure_port_in_a_server_line_without_a_key_store_names_the_configuration() {
    let text = "dataDir=/d\nserver.1=a:1:2;3;4\n";
    let (config, _) = Config::parse(text, "zoo.cfg").unwrap();
    let error = config.with_my_id("1", "myid").unwrap_err().to_string();
    assert!(error.starts_with("zoo.cfg: ssl.keyStore"), "{error}");
}
