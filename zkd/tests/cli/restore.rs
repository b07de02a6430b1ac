//! Tests restores that replace data, are refused, fail or are repeated.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use nix::unistd::Uid;
use tempfile::TempDir;
use zkd_replication::storage::RealDisk;

use super::files::{run, server_dir};
use super::{RUNNING_COMMANDS, text};

/// Returns a directory with a server's `data`, its `zoo.cfg` and the backup `copy`.
fn backed_up_server() -> TempDir {
    let dir = server_dir();
    fs::write(
        dir.path().join("zoo.cfg"),
        "dataDir=data\nclientPort=2181\n",
    )
    .unwrap();
    succeed(&dir, "backup data copy");
    dir
}

fn succeed(dir: &TempDir, line: &str) -> String {
    let (code, stdout, stderr) = run(dir, line);
    assert_eq!(code, 0, "{line}: {stderr}");
    stdout
}

/// Returns everything below `dir`, by relative path. A directory has no contents.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let (name, path) = (PathBuf::from(entry.file_name()), entry.path());
        found.extend(
            contents(&path)
                .into_iter()
                .map(|it| (name.join(it.0), it.1)),
        );
        found.insert(name, fs::read(path).ok());
    }
    found
}

fn shell(dir: &TempDir, script: &str) -> Output {
    let _running = RUNNING_COMMANDS.read().unwrap();
    let script = format!(r#"zkd() {{ "$0" "$@"; }}; {script}"#);
    let mut command = Command::new("sh");
    command.args(["-c", &script, env!("CARGO_BIN_EXE_zkd")]);
    command.current_dir(dir).output().unwrap()
}

/// Asserts that `script` fails and changes no file. Returns its error, which contains `expected`.
fn assert_refused(dir: &TempDir, script: &str, expected: &str) -> String {
    let before = contents(dir.path());
    let output = shell(dir, script);
    let error = text(&output.stderr);
    assert!(
        !output.status.success() && error.contains(expected),
        "{script}: {error}"
    );
    assert!(contents(dir.path()) == before, "{script}");
    error.to_owned()
}

fn run_suggested_command(dir: &TempDir, error: &str) {
    let output = shell(dir, error.split('`').nth(1).unwrap());
    assert!(output.status.success(), "{error}{}", text(&output.stderr));
    assert_eq!(succeed(dir, "snapshot diff copy data"), "");
}

#[test]
fn a_refused_replace_changes_nothing() {
    let dir = backed_up_server();
    for (setup, args, expected) in [
        ("true", "typo zoo.cfg", "typo"),
        ("true", "copy typo.cfg", "typo.cfg"),
        ("echo ZKSN >snapshot.5", "snapshot.5 zoo.cfg", "snapshot.5"),
        (
            "sed s/=data/=new/ zoo.cfg >new.cfg",
            "snapshot.5 new.cfg",
            "snapshot.5",
        ),
        (
            "echo dataLogDir=zoo.cfg/x >>new.cfg",
            "copy new.cfg",
            "zoo.cfg/x",
        ),
        (
            "cp -r data logs; rm logs/*/snapshot.*",
            "copy logs",
            "dataLogDir",
        ),
        ("mkdir data/version-2/x", "copy zoo.cfg", "move it away"),
        ("rm data/version-2/log.*", "copy data", "dataLogDir"),
    ] {
        assert!(shell(&dir, setup).status.success());
        assert_refused(&dir, &format!("zkd restore --replace {args}"), expected);
    }
    let data = dir.path().join("data");
    let _server = RealDisk::open(&data, &data, false).unwrap();
    assert_refused(&dir, "zkd restore --replace copy zoo.cfg", "running server");
}

#[test]
fn a_replace_needs_the_permissions_of_the_owner_and_writes_its_files() {
    let dir = backed_up_server();
    let [data, version] = ["data", "data/version-2"].map(|it| dir.path().join(it));
    let set_mode = |path: &Path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode));
    if Uid::effective().is_root() {
        set_mode(dir.path(), 0o755).unwrap();
        for path in [&data, &version] {
            chown(path, Some(4242), Some(4242)).unwrap();
        }
    }
    for path in [&data, &version] {
        set_mode(path, 0o500).unwrap();
        assert_refused(&dir, "zkd restore --replace copy zoo.cfg", "write to");
        set_mode(path, 0o700).unwrap();
    }
    let owner = |path: &Path| path.metadata().unwrap().uid();
    for flags in ["--new-ensemble --replace", "--new-ensemble"] {
        succeed(&dir, &format!("restore {flags} copy zoo.cfg"));
        assert_eq!(owner(&version.join("snapshot.300000053")), owner(&data));
    }
}

#[test]
fn a_refusal_prints_a_command_that_works() {
    for flag in ["", "--new-ensemble", r#"--new-ensemble="it's a \$name""#] {
        for target in ["zoo.cfg", "data"] {
            let dir = backed_up_server();
            let script = format!("zkd restore {flag} copy {target}");
            for _ in 0..3 {
                run_suggested_command(&dir, &assert_refused(&dir, &script, "--replace"));
                // A server that serves starts a transaction log.
                fs::write(dir.path().join("data/version-2/log.300000054"), "").unwrap();
            }
        }
    }
}

#[test]
fn a_restore_that_never_served_can_be_repeated() {
    let dir = backed_up_server();
    // Files are set aside there if `version-2` is a volume of its own.
    fs::create_dir(dir.path().join("data/version-2/discarded.1")).unwrap();
    for line in [
        "restore --replace --new-ensemble=a copy zoo.cfg",
        "restore --replace --new-ensemble=a copy data",
        "restore --new-ensemble=a copy zoo.cfg",
        "data discard zoo.cfg",
        "restore --new-ensemble=a copy zoo.cfg",
        "restore --replace --new-ensemble=b copy zoo.cfg",
        "restore --replace --new-ensemble=a copy zoo.cfg",
    ] {
        succeed(&dir, line);
    }
    assert_refused(
        &dir,
        "zkd restore --new-ensemble=b copy zoo.cfg",
        "contains data",
    );
}

#[test]
fn a_replace_that_fails_to_write_keeps_the_old_files_and_can_be_repeated() {
    let dir = backed_up_server();
    let old = contents(&dir.path().join("data/version-2"));
    let script = "trap '' XFSZ; ulimit -f 1; zkd restore --replace --new-ensemble=a copy zoo.cfg";
    let output = shell(&dir, script);
    let error = text(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{error}");
    assert!(error.contains("data/discarded.1"), "{error}");
    assert_refused(&dir, "zkd check zoo.cfg", "did not finish");
    run_suggested_command(&dir, error);
    assert!(contents(&dir.path().join("data/discarded.1")) == old);
}

#[test]
fn a_backup_finds_the_configuration_by_itself() {
    let dir = backed_up_server();
    let output = shell(&dir, "export ZOO_CONF_DIR=.; zkd backup second");
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(succeed(&dir, "snapshot diff copy second"), "");
    assert_refused(
        &dir,
        "export ZOO_CONF_DIR=.; zkd backup data",
        "contains data",
    );
}

#[test]
fn a_directory_around_the_data_is_not_a_target() {
    for inner in ["data", "zookeeper/data", "a/b/c/d"] {
        for fill in ["cp -r data/* $d", "echo 1 >$d/myid", "true"] {
            let dir = backed_up_server();
            let setup = format!("d=volume/{inner}; mkdir -p $d; {fill}");
            assert!(shell(&dir, &setup).status.success());

            for flag in ["", "--replace"] {
                assert_refused(&dir, &format!("zkd restore {flag} copy volume"), "zoo.cfg");
            }
            succeed(&dir, &format!("restore --replace copy volume/{inner}"));
        }
    }
}

#[test]
fn a_stray_database_or_another_working_directory_does_not_hide_the_data() {
    let dir = backed_up_server();
    assert!(
        shell(&dir, "cp -r copy/version-2 .; mkdir other")
            .status
            .success()
    );

    for command in ["restore --replace copy .", "purge .", "purge --online ."] {
        assert_refused(&dir, &format!("zkd {command}"), "contains ./data");
    }
    for command in ["restore --replace ../copy", "init", "purge", "data discard"] {
        let script = format!("cd other; zkd {command} ../zoo.cfg");
        assert_refused(&dir, &script, "working directory");
    }
}

#[test]
fn a_new_volume_may_contain_the_backup() {
    for source in ["copy", "data"] {
        let dir = backed_up_server();
        let setup = format!("mkdir -p volume/lost+found; cp -r {source} volume/backup");
        assert!(shell(&dir, &setup).status.success());

        for _ in 0..2 {
            succeed(&dir, "restore --new-ensemble=a volume/backup volume");
        }
    }
}

#[test]
fn new_files_belong_to_the_owner_of_the_disk() {
    for data_dir in ["disk", "disk/not/created"] {
        for commands in [
            &[
                "init --myid 1",
                "restore --replace --new-ensemble=a copy",
                "data keep",
            ][..],
            &["restore --new-ensemble=a copy", "purge", "data discard"],
            &["restore --replace copy"],
        ] {
            let dir = backed_up_server();
            let disk = dir.path().join("disk");
            let config = format!("dataDir={data_dir}\ndataLogDir=disk/logs\nclientPort=2181\n");
            fs::write(dir.path().join("zoo.cfg"), config).unwrap();
            assert!(
                shell(&dir, "mkdir disk; chmod 755 .; chmod 700 copy")
                    .status
                    .success()
            );
            if Uid::effective().is_root() {
                chown(&disk, Some(4242), Some(4242)).unwrap();
            }

            let owner = |path: &Path| path.metadata().unwrap().uid();
            for command in commands {
                succeed(&dir, &format!("{command} zoo.cfg"));
                for path in contents(&disk).keys() {
                    assert_eq!(owner(&disk.join(path)), owner(&disk), "{command}: {path:?}");
                }
            }
        }
    }
}

#[test]
fn a_repeated_restore_names_the_directories_with_the_old_data() {
    let restore = "restore --replace --new-ensemble=a copy zoo.cfg";
    let separate_logs = "mkdir -p logs/version-2; mv data/*/log.* logs/version-2; \
                         echo dataLogDir=logs >>zoo.cfg";
    let interrupted = "cd data; mkdir discarded.1; mv version-2/snapshot.* discarded.1; \
                       touch version-2/replace.incomplete";
    let disk_full = format!("trap '' XFSZ; ulimit -f 1; ! zkd {restore}");
    for (setup, expected) in [
        ("true", "data/discarded.1"),
        (&disk_full, "data/discarded.1"),
        (separate_logs, "data/discarded.1 logs/discarded.1"),
        (interrupted, "data/discarded.1 data/discarded.2"),
    ] {
        let dir = backed_up_server();
        assert!(shell(&dir, setup).status.success());

        for _ in 0..3 {
            let output = succeed(&dir, restore);
            let words = output.split([' ', ';']);
            let mut named = Vec::from_iter(words.filter(|word| word.contains("/discarded.")));
            named.sort_unstable();
            assert_eq!(named.join(" "), expected, "{setup}");
        }
    }
}

#[test]
fn a_volume_below_a_private_directory_can_be_purged_and_restored() {
    let dir = backed_up_server();
    let setup = "mkdir -m 700 host; mkdir host/new; mv data host; chmod 755 .";
    assert!(shell(&dir, setup).status.success());
    if Uid::effective().is_root() {
        assert!(shell(&dir, "chown -R 4242:4242 host/*").status.success());
    }

    succeed(&dir, "purge host/data");
    succeed(&dir, "purge --online host/data");
    succeed(&dir, "restore copy host/new");
    let output = succeed(&dir, "restore --replace copy host/data");
    assert!(output.contains(" host/data/discarded.1"), "{output}");
    assert!(!output.contains("/proc/"), "{output}");

    let host = dir.path().join("host");
    let owner = |path: &Path| host.join(path).metadata().unwrap().uid();
    for path in contents(&host).keys() {
        assert_eq!(owner(path), owner(Path::new("data")), "{path:?}");
    }
}

#[test]
fn the_server_can_use_what_root_restores_into_a_shared_or_linked_directory() {
    if !Uid::effective().is_root() {
        eprintln!("skipped: only root can give files to other users");
        return;
    }
    let as_server = "setpriv --reuid 4242 --regid 4242 --groups 4243";
    for layout in [
        "chown -R 4242:4242 data; chown 0:4243 data; chmod 770 data",
        "chown -R 0:4243 data; chmod -R g+rwX data",
        "chown -R 0:4243 data; chmod -R g+rwX data; chown 4242 data/*/log.*",
        "rm -r data/*; chown 0:4243 data; chmod 770 data",
        "mv data disk; ln -s disk data; chown -R 4242:4242 disk; chown -h 4244 data",
        "rm -r data; mkdir -m 777 disk; ln -s disk data; chown 4242 disk; chown -h 4244 data",
    ] {
        let dir = backed_up_server();
        assert!(
            shell(&dir, &format!("chmod 755 .; {layout}"))
                .status
                .success()
        );
        succeed(&dir, "restore --replace copy zoo.cfg");

        let search = "find data/version-2 ! -readable -o ! -writable";
        let unusable = shell(&dir, &format!("{as_server} {search}"));
        assert!(unusable.status.success(), "{layout}");
        assert_eq!(text(&unusable.stdout), "", "{layout}");
    }
}

#[test]
fn a_link_of_the_servers_user_does_not_redirect_the_writes_of_root() {
    if !Uid::effective().is_root() {
        eprintln!("skipped: only root can give files to other users");
        return;
    }
    let own_data = "chown -R 4242:4242 data";
    let shared_data = "chown -R 0:4242 data; chmod -R g+rwX data";
    let to_dir = "rm -r data/version-2; ln -s ../other/version-2 data/version-2";
    let to_file = "ln -s ../other/file data/identity.tmp; \
                   ln -s ../../other/file data/version-2/replace.incomplete";
    for layout in [own_data, shared_data] {
        for link in [to_dir, to_file] {
            for other in ["0:0", "4244:4244", "0:4244"] {
                let dir = backed_up_server();
                let setup = format!(
                    "set -e; chmod 755 .; cp -r data other; echo text >other/file; \
                     chown -R {other} other; chmod -R g+w other; {layout}; {link}; \
                     find data -type l -exec chown -h 4242:4242 {{}} +"
                );
                assert!(shell(&dir, &setup).status.success());

                let before = contents(&dir.path().join("other"));
                for command in ["purge", "purge --online", "restore --replace copy"] {
                    run(&dir, &format!("{command} zoo.cfg"));
                    let is_unchanged = contents(&dir.path().join("other")) == before;
                    assert!(is_unchanged, "{command}: {setup}");
                }
            }
        }
    }
}

#[test]
fn a_nested_log_directory_prevents_a_restore_but_not_a_purge() {
    for logs in ["data/logs", "data/disk/logs"] {
        for command in ["purge data", "purge --online data"] {
            let dir = backed_up_server();
            let setup = format!("d={logs}/version-2; mkdir -p $d; mv data/version-2/log.* $d");
            assert!(shell(&dir, &setup).status.success());
            let old_logs = contents(&dir.path().join(logs));
            assert_refused(&dir, "zkd restore --replace copy data", logs);

            let (code, _, stderr) = run(&dir, command);
            assert_eq!(code, 0, "{stderr}");
            assert!(stderr.contains("only snapshots are purged"), "{stderr}");
            assert!(!dir.path().join("data/version-2/snapshot.0").exists());
            assert!(contents(&dir.path().join(logs)) == old_logs);

            // With snapshots, the nested directory may be the server's `dataDir`.
            let setup = format!("cp data/version-2/snapshot.* {logs}/version-2");
            assert!(shell(&dir, &setup).status.success());
            assert_refused(&dir, &format!("zkd {command}"), logs);
        }
    }
}
