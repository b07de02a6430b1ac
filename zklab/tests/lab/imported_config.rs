//! Tests labs that copy an ensemble from its `zoo.cfg`, and labs with TLS.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use zkd_proto::prng::Prng;

use crate::fixture::{LabFixture, shell_quote};

const PASSWORD: &str = "store-pw-4711";
const ZNODE_DATA: &str = "private-payload";

/// Writes `production/zoo.cfg` of three servers with TLS and SASL, and their data beside it.
fn create_production(lab: &LabFixture) {
    lab.expect(0, "up --nodes 1 --data ./production");
    lab.expect(0, &format!("cli create /app {ZNODE_DATA}"));
    lab.expect(0, "down");

    let members = (1..=3).map(|sid| format!("server.{sid}=192.0.2.{sid}:2888:3888\n"));
    let config = format!(
        "tickTime=300\ninitLimit=30\nsyncLimit=20\ndataDir=/srv/n1/data\nsecureClientPort=2181\n\
         sslQuorum=true\nssl.keyStore.location=/srv/zk.p12\nssl.keyStore.password={PASSWORD}\n{}",
        String::from_iter(members)
    );
    let sasl = "sessionRequireClientSASLAuth=true\nauthProvider.1=\
                org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n";
    let jaas = "Server { org.apache.zookeeper.server.auth.DigestLoginModule required \
                user_app=\"a\\\"b\"; };";
    let script = "SERVER_JVMFLAGS=-Djava.security.auth.login.config=/etc/zk/jaas.conf";
    for (name, text) in [
        ("zoo.cfg", &*(config + sasl)),
        ("jaas.conf", jaas),
        ("java.env", script),
    ] {
        fs::write(lab.dir().join("production").join(name), text).unwrap();
    }
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        if entry.path().is_dir() {
            files.extend(files_below(&entry.path()));
        } else {
            files.push(entry.path());
        }
    }
    files
}

#[test]
fn lab_has_the_shape_settings_and_data_of_a_zoo_cfg_and_its_own_certificates() {
    let lab = LabFixture::new();
    create_production(&lab);

    let output = lab.expect(0, "up --from production/zoo.cfg --set syncLimit=21");
    assert!(output.contains("3 voters, tickTime 300 ms"), "{output}");
    assert!(output.contains("ssl.keyStore.*") && !output.contains(PASSWORD));
    assert_eq!(lab.expect(0, "cli n2 -tls get /app").trim(), ZNODE_DATA);
    assert_eq!(lab.expect(0, "cli get /app").trim(), ZNODE_DATA);

    let env = lab.json("env");
    let config = fs::read_to_string(env["nodes"][2]["config"].as_str().unwrap()).unwrap();
    for line in [
        "tickTime=300",
        "initLimit=30",
        "syncLimit=21",
        "sslQuorum=true",
    ] {
        assert!(config.lines().any(|other| other == line), "{config}");
    }
    assert!(
        !config.contains("192.0.2.") && !config.contains("/srv/"),
        "{config}"
    );
    assert_eq!(
        env["ZK_SECURE_HOSTS"].as_str().unwrap().split(',').count(),
        3
    );

    let key = Path::new(env["ZK_CERT"].as_str().unwrap());
    assert_eq!(key.metadata().unwrap().mode() & 0o077, 0);
    lab.expect(0, "down");
    assert!(!key.exists());
}

#[test]
fn setting_that_a_server_rejects_is_reported_with_its_line() {
    let lab = LabFixture::new();
    fs::write(
        lab.dir().join("zoo.cfg"),
        "clientPort=1\n\nmaxClientCnxns=many",
    )
    .unwrap();

    let error = lab.expect(2, "up --from zoo.cfg");
    assert!(error.contains("zoo.cfg:3 sets maxClientCnxns"), "{error}");
}

#[test]
fn run_keeps_secrets_and_imported_data_in_its_private_directory_and_can_be_replayed() {
    let lab = LabFixture::new();
    create_production(&lab);
    fs::write(lab.dir().join("pw"), PASSWORD).unwrap();
    let step =
        format!(r#"test "$(cat "$(sed -n 's/.*passwordPath=//p' "$CONFIG")")" = {PASSWORD}"#);
    let check = format!(
        "CONFIG=$({} --json env | grep -o '/[^\"]*/zoo.cfg'); {step} && exit 9",
        shell_quote(Path::new(env!("CARGO_BIN_EXE_zklab")))
    );
    fs::write(lab.dir().join("check.sh"), check).unwrap();
    let restart = format!("restart n1 set ssl.trustStore.password={PASSWORD}");
    let scenario = format!("step = [{{ do = '{restart}' }}, {{ exec = 'sh check.sh' }}]");
    fs::write(lab.dir().join("x.toml"), scenario).unwrap();

    let options = format!(
        "-n1 --from production/n1/data --set ssl.keyStore.password={PASSWORD} \
         --set ssl.trustStore.passwordPath=pw --env JVMFLAGS=-Dmy.password={PASSWORD} \
         --auth digest:ops:{PASSWORD}"
    );
    let plan = lab.expect(0, &format!("run x.toml --dry-run {options}"));
    assert!(!plan.contains(PASSWORD), "{plan}");
    let output = lab.expect(7, &format!("run x.toml {options}"));
    assert!(
        output.contains("exit code 9") && !output.contains(PASSWORD),
        "{output}"
    );

    let run = lab.dir().join("runs/last").canonicalize().unwrap();
    let private = run.join("lab-files/private");
    assert_eq!(private.metadata().unwrap().mode() & 0o077, 0);
    for file in files_below(&run)
        .iter()
        .filter(|file| !file.starts_with(&private))
    {
        let text = String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned();
        assert!(
            !text.contains(PASSWORD) && !text.contains(ZNODE_DATA),
            "{file:?}"
        );
    }

    fs::remove_file(lab.dir().join("pw")).unwrap();
    let replay = format!("replay {}", run.display());
    assert!(lab.expect(7, &replay).contains("exit code 9"));
    fs::remove_dir_all(private).unwrap();
    assert!(lab.expect(2, &replay).contains("is not published"));
}

/// Makes up names that say nothing about their values, and values that can be found again.
struct MarkedSecrets {
    random: Prng,
    values: Vec<String>,
}

impl MarkedSecrets {
    fn word(&mut self) -> String {
        let letters = (0..6).map(|_| char::from(b'a' + self.random.below(26) as u8));
        letters.collect()
    }

    fn value(&mut self) -> String {
        let value = format!("marked{}", self.word());
        self.values.push(value.clone());
        value
    }

    fn pair(&mut self) -> String {
        let name = self.word();
        let value = self.value();
        match self.random.below(2) {
            0 => format!("{name}={value}"),
            _ => format!("{name}=db://user:{value}@127.0.0.1/x"),
        }
    }
}

#[test]
fn no_secret_is_published_whatever_its_name() {
    for seed in 0..2 {
        let lab = LabFixture::new();
        let mut secrets = MarkedSecrets {
            random: Prng::new(seed),
            values: Vec::new(),
        };
        let config = format!("clientPort=2181\ntickTime=200\n{}\n", secrets.pair());
        let script = format!(
            "export {}\nSERVER_JVMFLAGS=-D{}\n",
            secrets.pair(),
            secrets.pair()
        );
        for (name, text) in [
            ("zoo.cfg", &*config),
            ("java.env", &*script),
            ("x.toml", "step = [{ exec = 'false' }]"),
        ] {
            fs::write(lab.dir().join(name), text).unwrap();
        }

        let options = format!(
            "--from zoo.cfg --set {} --env {} --jvm=-D{}",
            secrets.pair(),
            secrets.pair(),
            secrets.pair()
        );
        let app = format!("web=sh -c 'sleep 600' {}", secrets.value());
        let run = format!("run x.toml --junit j.xml --html pages {options}");
        let output = lab.command(&run).args(["--app", &app]).output().unwrap();
        assert_eq!(output.status.code(), Some(7), "{output:?}");
        let run_dir = lab.dir().join("runs/last").canonicalize().unwrap();

        let mut published = vec![lab.expect(0, "report runs --md")];

        let test = format!("test {options} -- false {}", secrets.value());
        lab.command(&test).output().unwrap();
        let files = ["runs", "pages"]
            .map(|dir| files_below(&lab.dir().join(dir)))
            .concat();
        for file in files.iter().chain([&lab.dir().join("j.xml")]) {
            if !file.to_string_lossy().contains("lab-files/private") {
                let text = String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned();
                published.push(format!("{}: {text}", file.display()));
            }
        }
        for value in &secrets.values {
            let leak = published.iter().find(|text| text.contains(value));
            assert_eq!(leak, None, "seed {seed}: {value}");
        }

        fs::remove_dir_all(run_dir.join("lab-files/private")).unwrap();
        lab.expect(0, &format!("report {} --md", run_dir.display()));
        let error = lab.expect(2, &format!("replay {}", run_dir.display()));
        assert!(
            error.contains("--set") && error.contains("--env"),
            "{error}"
        );
    }
}

fn create_three_znodes(lab: &LabFixture) {
    lab.expect(0, "up --nodes 1 --data ./production");
    for path in ["/a", "/b", "/c"] {
        lab.expect(0, &format!("cli create {path} 1"));
    }
    lab.expect(0, "down");
}

#[test]
fn run_counts_the_imported_znodes_that_a_program_changed() {
    let lab = LabFixture::new();
    create_three_znodes(&lab);

    let delete = format!("{} cli delete /b", env!("CARGO_BIN_EXE_zklab"));
    fs::write(
        lab.dir().join("x.toml"),
        format!("step = [{{ exec = '{delete}' }}]"),
    )
    .unwrap();
    let output = lab.expect(0, "run x.toml -n1 --from production/n1/data");
    assert!(
        output.contains("unchanged on 1 server, 1 changed by your programs"),
        "{output}"
    );
}

#[test]
fn run_fails_if_a_server_has_lost_imported_znodes() {
    let lab = LabFixture::new();
    create_three_znodes(&lab);
    lab.expect(0, "up --nodes 1 --data ./older");
    lab.expect(0, "cli create /a 1");
    lab.expect(0, "down");

    // At its first start, this server replaces the imported data with the older data.
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let zkd = shell_quote(&zkd);
    let older = shell_quote(&lab.dir().join("older/n1/data/version-2"));
    let script = format!(
        "#!/bin/sh\ndata=$(sed -n 's/^dataDir=//p' \"$2\")\n\
         [ -d {older} -a -d \"$data\" ] && rm -r \"$data/version-2\" && mv {older} \"$data\"\n\
         exec {zkd} \"$@\"\n"
    );
    fs::write(lab.dir().join("lossy"), script).unwrap();
    fs::set_permissions(lab.dir().join("lossy"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(lab.dir().join("x.toml"), "step = [{ do = 'wait 100ms' }]").unwrap();

    let run = "run x.toml -n1 --from production/n1/data --server ./lossy";
    let output = lab.expect(1, run);
    assert!(
        output.contains("2 imported znodes changed without a client's request (/b is missing"),
        "{output}"
    );
}

#[test]
fn run_does_not_wait_for_the_imported_znodes_of_a_paused_server() {
    let lab = LabFixture::new();
    create_three_znodes(&lab);
    let scenario = "step = [{ do = 'pause n3' }]\n\
                    final = { heal = 'core n1,n2', then = ['core serves within 60s'] }";
    fs::write(lab.dir().join("x.toml"), scenario).unwrap();

    let output = lab.expect(0, "run x.toml -n3 --from production/n1/data");
    assert!(
        output.contains("unchanged on 2 servers") && output.contains("n3 accepted no clients"),
        "{output}"
    );
}

#[test]
fn replay_validates_the_settings_that_the_import_left_out() {
    let lab = LabFixture::new();
    let config = "clientPort=2181\nmetricsProvider.httpPort=7000\nmetricsProvider.className=\
                  org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\n";
    fs::write(lab.dir().join("zoo.cfg"), config).unwrap();
    fs::write(lab.dir().join("x.toml"), "step = [{ do = 'wait 100ms' }]").unwrap();
    lab.expect(0, "run x.toml --from zoo.cfg");

    let file = (lab.dir()).join("runs/last/lab-files/private/omitted-settings.json");
    let saved = fs::read_to_string(&file).unwrap();
    fs::write(&file, saved.replace("httpPort", "httpsPort")).unwrap();
    let error = lab.expect(2, "replay runs/last");
    assert!(error.contains("metricsProvider.httpsPort=7000"), "{error}");
}

#[test]
fn server_decides_whether_it_starts_from_logs_without_a_snapshot() {
    let lab = LabFixture::new();
    create_production(&lab);
    for file in files_below(&lab.dir().join("production/n1/data")) {
        if file.to_string_lossy().contains("/snapshot.") {
            fs::remove_file(file).unwrap();
        }
    }

    let up = "up -n1 --from production/n1/data";
    assert!(lab.expect(2, up).contains("No snapshot found"));
    lab.expect(0, &format!("{up} --set snapshot.trust.empty=true"));
    assert_eq!(lab.expect(0, "cli get /app").trim(), ZNODE_DATA);
}

#[test]
fn upgrade_switches_each_node_to_the_new_server_and_back() {
    let lab = LabFixture::new();
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let zkd = shell_quote(&zkd);
    let starts = shell_quote(&lab.dir().join("starts"));
    for name in ["old", "new"] {
        let script = format!("#!/bin/sh\necho {name} >>{starts}\nexec {zkd} \"$@\"\n");
        fs::write(lab.dir().join(name), script).unwrap();
        fs::set_permissions(lab.dir().join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    lab.expect(0, "up -n1 --server ./old --upgrade-to ./new");
    lab.expect(0, "restart n1 --server upgrade");
    lab.expect(0, "restart n1 --server original");
    let starts = fs::read_to_string(lab.dir().join("starts")).unwrap();
    assert_eq!(starts, "old\nnew\nold\n");
}

#[test]
fn a_configuration_with_a_jaas_file_is_imported_from_any_directory() {
    let lab = LabFixture::new();
    let dir = lab.dir().join("my job's $HOME");
    fs::create_dir(&dir).unwrap();
    let provider = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule required";
    for (name, text) in [
        (
            "zoo.cfg",
            format!("dataDir=/none\n{provider}\nsessionRequireClientSASLAuth=true\n"),
        ),
        (
            "java.env",
            "JVMFLAGS=\"-Djava.security.auth.login.config=$ZOOCFGDIR/jaas.conf\"".to_owned(),
        ),
        (
            "jaas.conf",
            format!("Server {{ {module} user_app=\"pw\"; }};"),
        ),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }

    for (cwd, file) in [(lab.dir(), dir.join("zoo.cfg")), (&dir, "zoo.cfg".into())] {
        let output = lab.command("up --from").arg(file).current_dir(cwd).output();
        crate::fixture::expect_exit(0, "up --from", &output.unwrap());
        lab.expect(0, "cli create /a");
        lab.expect(0, "down");
    }
}
