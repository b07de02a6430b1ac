//! Environment scripts yield the flags that bash computes, or an error that names the line.
//!
//! The flags in these tests are `superUser.NAME` settings, because those accept any name and value.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use zkd_proto::prng::Prng;
use zkd_runtime::config_files::{LoadMode, evaluate_scripts, load};

const ENVIRONMENT: [(&str, &str); 3] = [
    ("SERVER_JVMFLAGS", "-Dzookeeper.superUser.inherited=1"),
    ("SET", "yes"),
    ("EMPTY", ""),
];

/// Statements that zkd evaluates without bash too. `@` stands for the start of a flag.
const PLAIN: &[&str] = &[
    "export SERVER_JVMFLAGS=\"@a=1 \\\n  @b=2\"",
    "JVMFLAGS=\"\n@a=2\n\t@c=3\"",
    "SERVER_JVMFLAGS+=\" @d=$A\"",
    "export JVMFLAGS+=' @e=$A' A=exported",
    "JVMFLAGS=\"$JVMFLAGS @f=${A}x\" # @comment=1",
    "JVMFLAGS=@g=a#b",
    "# JVMFLAGS=@comment=2 \\",
    "A=one; B=\"$A\"'two'\\$three",
    "A=x B=$A",
    "export A=y \\\n B=$A",
    "MORE=\"@h=$B\"\nSERVER_JVMFLAGS=\"$MORE $SERVER_JVMFLAGS\"",
    "JVMFLAGS=\"$JVMFLAGS @i=${A:-a}${EMPTY:-b}${SET:-c}\"",
    ": ${A:=assigned}",
    "JVMFLAGS+=\" @j=\\\"q\\\"\\\\\\x\\$\"",
    "unset A JVMFLAGS",
    "ulimit -n 1024 2>/dev/null; umask 027; echo \"a; JVMFLAGS=b\" >/dev/null",
    "JAVA_HOME=$(dirname \"$(echo /usr/bin/java | tr a b)\")",
    "JVMFLAGS+=\" -Xloggc:gc-`date +%Y%m%d`.log -Djava.rmi.server.hostname=$(echo h)\"",
    "JVMFLAGS+=\" -Xmx$((2 * 512))m --add-opens java.base/java.lang=ALL-UNNAMED\"",
    "JVMFLAGS+=\" -XX:OnOutOfMemoryError='kill -9 %p'\"",
];

/// Statements that need bash.
const COMPUTED: &[&str] = &[
    "JVMFLAGS=$(echo @o=1)",
    "JVMFLAGS=\"@o=`echo 1`\"",
    "JVMFLAGS=@o=$HOSTNAME",
    "JVMFLAGS=@o=${SET/y/n}${EMPTY-c}${SET:+d}",
    "JVMFLAGS=$'@o=1\\t'",
    "JVMFLAGS=(@o=1)",
    "eval JVMFLAGS=@o=1",
    "read JVMFLAGS </dev/null",
    "if grep -q a /dev/null; then\nJVMFLAGS=@o=1\nfi",
    "if [ -z \"$A\" ]; then A=z; elif [ \"x$B\" != x ]; then B=; else JVMFLAGS=@l=1; fi",
    "[[ $SET == yes && -n $A || $B = x ]] && JVMFLAGS+=\" @n=1\" || JVMFLAGS+=\" @n=2\"",
    "[ -f \"$ZOOCFGDIR/shared.sh\" ] && . \"$ZOOCFGDIR/shared.sh\"",
    "[ \"$A\" = z ] && return",
    "echo | JVMFLAGS=@o=1",
    "for a in 1 2; do JVMFLAGS+=\" @o=$a\"; done",
    "case $SET in yes) JVMFLAGS=@o=1;; esac",
    "add() { JVMFLAGS=@o=1; }; add",
    "no-such-program --version",
];

/// Mistakes with which bash would lose a flag.
const MISTAKES: &[&str] = &[
    "JVMFLAGS=-Xmx1g @o=1",
    "export JVMFLAGS=-Xmx1g @o=1",
    "JVMFLAGS = \"@o=1\"",
    "JVMFLAGS='\"@o=1\"'",
    "JVMFLAGS=\"@o=1",
    "JVMFLAGS=\"@o=1\"\r",
    "\u{feff}JVMFLAGS=@o=1",
    ". /no/such/file",
    "exit 1",
];

type Flags = BTreeMap<String, String>;

/// Creates a configuration directory with `script` as its `java.env`.
fn write_directory(directory: &Path, script: &str) {
    fs::create_dir_all(directory).unwrap();
    for (name, text) in [
        ("zoo.cfg", "dataDir=/nowhere\n"),
        ("shared.sh", "B=shared\nJVMFLAGS+=\" @shared=$A\"\n"),
        ("zookeeper-env.sh", "JVMFLAGS=\"@first=1 $JVMFLAGS\"\n"),
        ("java.env", script),
    ] {
        let text = text.replace('@', "-Dzookeeper.superUser.");
        fs::write(directory.join(name), text).unwrap();
    }
}

fn zkd_flags(directory: &Path) -> Result<Flags, String> {
    let variables = |name: &str| Some((*BTreeMap::from(ENVIRONMENT).get(name)?).to_owned());
    let parsed = load(
        Some(&directory.join("zoo.cfg")),
        LoadMode::Start,
        &variables,
    );
    let parsed = parsed.map_err(|error| error.to_string())?;
    Ok(parsed.config.auth.super_users)
}

/// Sources the scripts in each directory as `zkServer.sh` does.
fn bash_flags(root: &Path, count: usize) -> Vec<Flags> {
    let launcher = r#"for ((i = 0; i < $1; i++)); do (
        ZOOCFGDIR=$0/$i; . "$ZOOCFGDIR/zookeeper-env.sh"; . "$ZOOCFGDIR/java.env"
        echo $SERVER_JVMFLAGS $JVMFLAGS
    ); done"#;
    let output = Command::new("bash")
        .env_clear()
        .envs(ENVIRONMENT)
        .env("PATH", "/usr/bin:/bin")
        .args(["-c", launcher])
        .arg(root)
        .arg(count.to_string())
        .output()
        .unwrap();
    let parse = |line: &str| {
        let words = line.split(' ');
        let flags = words.filter_map(|word| word.strip_prefix("-Dzookeeper.superUser"));
        let flags = flags.filter_map(|flag| flag.split_once('='));
        flags.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
    };
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(parse).collect()
}

fn let_everyone_write(directory: &Path) {
    fs::set_permissions(
        directory.join("java.env"),
        fs::Permissions::from_mode(0o666),
    )
    .unwrap();
}

fn assert_flags_of_bash(statements: &[&str], count: usize, prepare: fn(&Path)) {
    let root = tempfile::tempdir().unwrap();
    let mut prng = Prng::new(24);
    let mut scripts: Vec<String> = statements.iter().map(|&line| line.to_owned()).collect();
    for _ in 0..count {
        let lines: Vec<&str> = (0..8).map(|_| *prng.pick(statements)).collect();
        scripts.push(lines.join("\n") + "\n");
    }
    let directory = |index: usize| root.path().join(index.to_string());
    for (index, script) in scripts.iter().enumerate() {
        write_directory(&directory(index), script);
        prepare(&directory(index));
    }
    let expected = bash_flags(root.path(), scripts.len());
    assert_eq!(expected.len(), scripts.len());
    for (index, (script, expected)) in scripts.iter().zip(expected).enumerate() {
        assert_eq!(zkd_flags(&directory(index)), Ok(expected), "{script}");
    }
}

#[test]
fn random_scripts_yield_the_flags_of_bash() {
    assert_flags_of_bash(&[PLAIN, COMPUTED].concat(), 50, |_| ());
}

#[test]
fn plain_assignments_yield_the_flags_of_bash_even_if_others_can_write_them() {
    assert_flags_of_bash(PLAIN, 200, let_everyone_write);
}

#[test]
fn a_line_that_cannot_be_evaluated_is_named_and_not_quoted() {
    for (statements, is_shared) in [(MISTAKES, false), (MISTAKES, true), (COMPUTED, true)] {
        let directory = tempfile::tempdir().unwrap();
        for statement in statements {
            write_directory(directory.path(), &format!("A=1\n\n{statement}\nB=2\n"));
            if is_shared {
                let_everyone_write(directory.path());
            }
            let error = zkd_flags(directory.path()).expect_err(statement);
            assert!(error.contains("/java.env:3: "), "{statement}: {error}");
            assert!(!error.contains("superUser"), "{statement}: {error}");
        }
    }
}

#[test]
fn neither_zkd_nor_its_start_scripts_run_a_script_that_others_can_write() {
    let directory = tempfile::tempdir().unwrap();
    let (path, marker) = (directory.path(), directory.path().join("marker"));
    write_directory(
        path,
        &format!("ZOO_LOG_DIR=/logs\nA=$(touch {})\n", marker.display()),
    );
    let zk_env = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/bin/zkEnv.sh");
    let bin = Path::new(env!("CARGO_BIN_EXE_zkd")).parent().unwrap();
    let evaluate = || {
        zkd_flags(path).unwrap();
        let mut bash = Command::new("bash");
        bash.args(["-c", ". \"$0\"; echo $ZOO_LOG_DIR"])
            .arg(&zk_env);
        bash.env("ZOOCFGDIR", path)
            .env("PATH", format!("{}:/usr/bin:/bin", bin.display()));
        assert_eq!(bash.output().unwrap().stdout, b"/logs\n");
        fs::remove_file(&marker).is_ok()
    };
    assert!(evaluate());
    let_everyone_write(path);
    assert!(!evaluate());
}

#[test]
fn latin_1_is_accepted_only_where_it_does_not_matter() {
    let directory = tempfile::tempdir().unwrap();
    write_directory(directory.path(), "");
    for (script, is_accepted) in [
        (&b"# f\xfcr\nJVMFLAGS=-Dzookeeper.superUser.a=1"[..], true),
        (b"JVMFLAGS=-Dzookeeper.superUser.a=f\xfcr", false),
        (b"\xff\xfeA\0=\0b\0", false),
    ] {
        fs::write(directory.path().join("java.env"), script).unwrap();
        let has_flag = zkd_flags(directory.path()).map(|flags| flags.contains_key(".a"));
        assert_eq!(has_flag.ok(), is_accepted.then_some(true), "{script:?}");
    }
}

#[test]
fn flags_from_debian_and_from_the_variables_of_the_jvm() {
    let directory = tempfile::tempdir().unwrap();
    let script = "export JAVA_TOOL_OPTIONS='@tool=\"a b\" @first=0'\n\
                  JDK_JAVA_OPTIONS=@unexported=1\nexport _JAVA_OPTIONS=@inherited=2\n";
    write_directory(directory.path(), script);
    let debian = "NAME=zookeeper\nZOOCFGDIR=/etc/$NAME/conf\nZOO_LOG4J_PROP=INFO,ROLLINGFILE\n\
                  JAVA_OPTS=\"-Xmx1g -Dzookeeper.superUser.debian=1\"\n";
    fs::write(directory.path().join("environment"), debian).unwrap();
    let flags = zkd_flags(directory.path()).unwrap();
    let flags: Vec<String> = flags.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(
        flags,
        [".debian=1", ".first=1", ".inherited=2", ".tool=a b"]
    );
}

#[test]
fn a_script_sees_the_arguments_of_a_start() {
    let directory = tempfile::tempdir().unwrap();
    let script = "if [ \"$1\" = start ]; then JVMFLAGS=\"@when=$1\"; fi\n";
    write_directory(directory.path(), script);
    assert_eq!(zkd_flags(directory.path()).unwrap()[".when"], "start");
}

/// Runs zkServer.sh without a server, and returns its stderr.
fn run_zk_server(directory: &Path, action: &str) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/bin/zkServer.sh");
    let bin = Path::new(env!("CARGO_BIN_EXE_zkd")).parent().unwrap();
    let mut bash = Command::new("bash");
    bash.arg(script).arg("--config").arg(directory).arg(action);
    bash.env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", bin.display()));
    String::from_utf8(bash.output().unwrap().stderr).unwrap()
}

#[test]
fn each_command_evaluates_the_scripts_once_and_uses_the_directory_that_they_select() {
    let root = tempfile::tempdir().unwrap();
    let first = root.path().join("first");
    let moved = root.path().join("moved");
    let runs = root.path().join("runs");
    let count = |name| format!("echo {name} $1 >>{}\n", runs.display());
    write_directory(&first, &count("leftover"));
    // The invalid flag ends each start.
    write_directory(
        &moved,
        &(count("java.env") + "JVMFLAGS=-Djava.security.manager\n"),
    );
    let script = count("zookeeper-env.sh") + "ZOOCFGDIR=$ZOOCFGDIR/../moved\n";
    fs::write(first.join("zookeeper-env.sh"), script).unwrap();

    for action in ["start", "start-foreground", "restart", "stop", "status"] {
        let output = run_zk_server(&first, action);
        assert!(output.contains("/moved/zoo.cfg\n"), "{output}");
        assert!(output.contains("java.security.manager"), "{output}");

        let seen = action.replace("restart", "start");
        let expected = format!("zookeeper-env.sh {seen}\njava.env {seen}\n");
        assert_eq!(fs::read_to_string(&runs).unwrap(), expected);
        fs::remove_file(&runs).unwrap();
    }

    fs::write(moved.join("java.env"), "").unwrap();
    let parsed = load(Some(&first.join("zoo.cfg")), LoadMode::Start, &|_| None).unwrap();
    let warnings = format!("{:?}", parsed.warnings);
    for text in [
        "/moved/zoo.cfg, which zkServer.sh would use",
        "/first/java.env is not read",
    ] {
        assert!(warnings.contains(text), "{warnings}");
    }
}

#[test]
fn debians_environment_selects_another_directory_only_if_none_is_named() {
    let root = tempfile::tempdir().unwrap();
    write_directory(root.path(), "");
    let own = root.path().display().to_string();
    for directory in ["/first", &own] {
        let text = format!("ZOOCFGDIR={directory}\nZOOCFG=/first/zoo.cfg\nZOO_LOG_DIR=/logs\n");
        fs::write(root.path().join("environment"), text).unwrap();
        let evaluate = |named: Option<&String>| {
            let variables = |name: &str| named.filter(|_| name == "ZOOCFGDIR").cloned();
            let arguments = ["zkServer.sh".to_owned()];
            evaluate_scripts(
                &["ZOOCFG", "ZOO_LOG_DIR"],
                root.path(),
                &arguments,
                &variables,
            )
            .unwrap()
        };
        assert_eq!(
            evaluate(None),
            "ZOOCFG='/first/zoo.cfg'\nZOO_LOG_DIR='/logs'\n"
        );
        assert_eq!(
            evaluate(Some(&own)),
            format!("ZOOCFG='{own}/zoo.cfg'\nZOO_LOG_DIR=''\n")
        );
    }
}

#[test]
fn zk_env_keeps_unexported_variables_and_the_name_of_its_caller() {
    let directory = tempfile::tempdir().unwrap();
    write_directory(directory.path(), "ZOOPIDFILE+=.${0##*/}\n");
    let zk_env = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/bin/zkEnv.sh");
    let bin = Path::new(env!("CARGO_BIN_EXE_zkd")).parent().unwrap();
    let wrapper = "ZOOCFGDIR=$2 ZOOCFG=b.cfg ZOO_LOG_DIR=/l ZOOPIDFILE=/p; . \"$1\"\n\
                   echo ${ZOOCFG##*/} $ZOO_LOG_DIR $ZOOPIDFILE";
    let mut bash = Command::new("bash");
    bash.args(["-c", wrapper, "wrapper"])
        .arg(zk_env)
        .arg(directory.path());
    bash.env("PATH", format!("{}:/usr/bin:/bin", bin.display()));
    assert_eq!(bash.output().unwrap().stdout, b"b.cfg /l /p.wrapper\n");
}

#[test]
fn root_runs_the_scripts_as_the_one_user_who_can_change_them() {
    let directory = tempfile::tempdir().unwrap();
    let (path, file) = (directory.path(), directory.path().join("java.env"));
    let give = |path: &Path, uid| std::os::unix::fs::chown(path, Some(uid), None);
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    let script = "read -r pid _ _ _ _ session _ </proc/$$/stat\n\
                  JVMFLAGS=\"@ids=$(id -u):$(id -G | tr ' ' :) @detached=$((pid == session))\"\n";
    write_directory(path, script);
    if give(&file, 54321).is_err() {
        eprintln!("skipped: only root can give files to other users");
        return;
    }
    for (directory_owner, file_owner) in [(0, 54321), (54321, 54321), (54321, 0)] {
        give(path, directory_owner).unwrap();
        give(&file, file_owner).unwrap();
        let flags = zkd_flags(path).unwrap();
        assert_eq!([&flags[".ids"], &flags[".detached"]], ["54321:65534", "1"]);
    }

    // Root's script selects the directory of that user.
    let first = tempfile::tempdir().unwrap();
    let script = format!(
        "ZOOCFGDIR={}\nSERVER_JVMFLAGS=@first=$UID\n",
        path.display()
    );
    write_directory(first.path(), "");
    let script = script.replace('@', "-Dzookeeper.superUser.");
    fs::write(first.path().join("zookeeper-env.sh"), script).unwrap();
    let flags = zkd_flags(first.path()).unwrap();
    assert_eq!([&flags[".first"], &flags[".ids"]], ["0", "54321:65534"]);

    give(&file, 54322).unwrap();
    assert!(
        zkd_flags(path)
            .unwrap_err()
            .contains("belongs to another user")
    );

    // The flags of a file that only root can read are not lost.
    give(&file, 0).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    assert!(zkd_flags(path).unwrap_err().contains("cannot read it"));
    write_directory(path, "JVMFLAGS=@plain=1\n");
    assert_eq!(zkd_flags(path).unwrap()[".plain"], "1");
}
