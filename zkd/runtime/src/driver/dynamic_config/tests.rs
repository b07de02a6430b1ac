//! Tests of restarts after reconfiguration, for each directory layout and kind of leftover file.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use zkd_config::{ConfigError, dynamic_text};
use zkd_proto::ids::ServerId;

use super::*;
use crate::config_files::stored_list::apply_dynamic_file;

const THREE: &str = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";
const FOUR: &str = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2\n";
const MOVED: &str = "server.1=a:5:6\nserver.2=b:5:6\nserver.3=c:5:6\n";
const WITHOUT_ME: &str = "server.2=b:1:2\nserver.3=c:1:2\n";
const WITH_UNKNOWN_SERVERS: &str = "server.1=a:1:2\nserver.7=x:1:2\nserver.8=y:1:2\n";

/// How much of the configuration a server can write.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Layout {
    Writable,
    /// `zoo.cfg` cannot be replaced, and the rest of its directory is lost at each restart.
    SingleFile,
    /// There is no configuration directory, as with the `ZOO_` variables.
    NoFile,
}

const LAYOUTS: [Layout; 3] = [Layout::Writable, Layout::SingleFile, Layout::NoFile];

/// The files of server 1.
struct Installation {
    root: tempfile::TempDir,
    layout: Layout,
}

impl Installation {
    fn new(layout: Layout) -> Self {
        let root = tempfile::tempdir().unwrap();
        let installation = Self { root, layout };
        fs::create_dir(installation.path("data")).unwrap();
        fs::create_dir(installation.path("conf")).unwrap();
        installation.configure(true, THREE);
        installation
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn configure(&self, reconfig_enabled: bool, list: &str) {
        let data = self.path("data");
        let text = format!(
            "dataDir={}\nclientPort=2181\ninitLimit=9\nsyncLimit=5\n\
             reconfigEnabled={reconfig_enabled}\n{list}",
            data.display()
        );
        self.write("conf/zoo.cfg", &text);
    }

    fn load(&self) -> Config {
        let file = self.path("conf/zoo.cfg");
        let text = fs::read_to_string(&file).unwrap();
        let (mut config, _) = Config::parse(&text, file.to_str().unwrap()).unwrap();
        if let Some(dynamic) = config.dynamic_config_file.clone() {
            let text = fs::read_to_string(&dynamic)
                .map_err(|error| ConfigError::without_line_number("list", error.to_string()));
            (config, _) = apply_dynamic_file(config, &dynamic, text).unwrap();
        }
        if self.layout == Layout::NoFile {
            config.file = self.path("none/zoo.cfg").display().to_string();
        }
        config.with_my_id("1", "myid").unwrap().0
    }

    fn start(&self) -> StartupMemberList {
        if self.layout == Layout::SingleFile {
            let text = fs::read_to_string(self.path("conf/zoo.cfg")).unwrap();
            fs::remove_dir_all(self.path("conf")).unwrap();
            // A directory in place of the temporary file makes the rewrite fail, even for root.
            fs::create_dir_all(self.path("conf/zoo.cfg.tmp")).unwrap();
            self.write("conf/zoo.cfg", &text);
        }
        let list = StartupMemberList::resolve(&self.load()).unwrap();
        list.log_and_persist().unwrap();
        list
    }

    /// Starts the server and commits each list in turn, with the versions 16, 17 and so on.
    fn reconfigure(&self, lists: &[&str]) {
        let mut config = self.start().effective_config();
        for (text, version) in lists.iter().zip(16..) {
            let members = members(text, version);
            store(&config, Some(&members), None).unwrap();
            config.servers = members;
        }
    }

    /// Writes the files that earlier builds wrote for a commit if they could not point `zoo.cfg` to
    /// the list.
    fn commit_as_released(&self, directory: &str, text: &str, version: i64) {
        let text = dynamic_text(&members(text, version));
        self.write(&format!("{directory}/zoo.cfg.dynamic.{version:x}"), &text);
        self.write("data/zoo.cfg.dynamic.owner", &text);
    }
}

fn members(text: &str, version: i64) -> Membership {
    Membership {
        version,
        ..Membership::parse_text(text).unwrap()
    }
}

#[track_caller]
fn assert_list(list: &StartupMemberList, text: &str, version: i64) {
    let expected = members(text, version);
    assert_eq!(list.members.canonical_text(), expected.canonical_text());
}

#[track_caller]
fn assert_warns(list: &StartupMemberList, text: &str) {
    let warnings = &list.warnings;
    assert!(warnings.iter().any(|w| w.contains(text)), "{warnings:?}");
}

#[test]
fn a_reconfiguration_survives_restarts_in_every_layout() {
    for layout in LAYOUTS {
        for last in [FOUR, MOVED, WITHOUT_ME] {
            let server = Installation::new(layout);
            server.reconfigure(&[THREE, last]);
            for _ in 0..3 {
                assert_list(&server.start(), last, 17);
            }
        }
    }
}

#[test]
fn a_pending_reconfiguration_survives_restarts_in_every_layout() {
    for layout in LAYOUTS {
        let server = Installation::new(layout);
        server.reconfigure(&[THREE]);
        let next = members(FOUR, 20);
        store(&server.start().effective_config(), None, Some(&next)).unwrap();
        for _ in 0..2 {
            assert_eq!(
                server.start().pending_reconfig.unwrap().members(),
                &next,
                "{layout:?}"
            );
        }
        store(&server.start().effective_config(), None, None).unwrap();
        assert_eq!(server.start().pending_reconfig, None);
    }
}

#[test]
fn leftover_dynamic_files_never_decide_the_list() {
    for layout in LAYOUTS {
        for leftover in [WITH_UNKNOWN_SERVERS, "", "server.1"] {
            let server = Installation::new(layout);
            for directory in ["conf", "data"] {
                server.write(&format!("{directory}/zoo.cfg.dynamic.700"), leftover);
            }
            assert_list(&server.start(), THREE, 0);
            server.reconfigure(&[FOUR]);
            let list = server.start();
            assert_list(&list, FOUR, 16);
            assert_warns(&list, "zoo.cfg.dynamic.700");
        }
    }
}

#[test]
fn a_next_file_is_ignored_if_it_is_invalid_or_old_or_the_list_is_static() {
    let server = Installation::new(Layout::Writable);
    server.write("conf/zoo.cfg.dynamic.next", &format!("{FOUR}version=20"));
    assert_eq!(server.start().pending_reconfig, None);
    server.reconfigure(&[THREE]);
    for text in ["", "server.1", &format!("{FOUR}version=9")] {
        server.write("conf/zoo.cfg.dynamic.next", text);
        assert_eq!(server.start().pending_reconfig, None, "{text}");
    }
}

#[test]
fn without_reconfig_enabled_the_configured_list_applies_and_nothing_is_written() {
    for layout in LAYOUTS {
        let server = Installation::new(layout);
        server.reconfigure(&[FOUR]);
        server.write("data/zoo.cfg.dynamic.next", &format!("{MOVED}version=20"));
        server.configure(false, THREE);
        let list = server.start();
        assert_list(&list, THREE, 0);
        assert_eq!(list.pending_reconfig, None);
        assert_warns(&list, "server.4=d:1:2");
        store(&list.effective_config(), Some(&members(MOVED, 30)), None).unwrap();
        // The list from before the static period does not come back either.
        server.configure(true, THREE);
        assert_list(&server.start(), THREE, 0);
    }
}

#[test]
fn a_list_that_the_operator_edited_takes_precedence() {
    for layout in LAYOUTS {
        let server = Installation::new(layout);
        server.reconfigure(&[FOUR]);
        server.configure(true, WITH_UNKNOWN_SERVERS);
        let list = server.start();
        assert_list(&list, WITH_UNKNOWN_SERVERS, 0);
        assert_warns(&list, "last used a different list");
        server.configure(true, THREE);
        assert_list(&server.start(), THREE, 0);
    }
}

#[test]
fn a_read_only_configuration_that_lags_behind_does_not_bring_an_old_list_back() {
    let server = Installation::new(Layout::SingleFile);
    server.reconfigure(&[FOUR, MOVED]);
    for configured in [FOUR, MOVED, THREE] {
        server.configure(true, configured);
        assert_list(&server.start(), MOVED, 17);
    }
}

#[test]
fn a_removed_server_is_an_observer_in_the_file_that_zoo_cfg_names() {
    let server = Installation::new(Layout::Writable);
    server.reconfigure(&[THREE, WITHOUT_ME, "server.2=b:1:2\nserver.4=d:1:2\n"]);
    let configured = server.load().servers;
    assert_eq!(configured.observers(), [ServerId(1)].into());
    assert_eq!(configured.voters(), [ServerId(2), ServerId(4)].into());
    assert_eq!(server.start().members.server(ServerId(1)), None);
    store(
        &server.start().effective_config(),
        Some(&members(THREE, 30)),
        None,
    )
    .unwrap();
    assert_eq!(server.load().servers.voters().len(), 3);
    assert_list(&server.start(), THREE, 30);
}

#[test]
fn rejects_data_of_another_ensemble() {
    for layout in LAYOUTS {
        let (ours, theirs) = (Installation::new(layout), Installation::new(layout));
        theirs.configure(true, MOVED);
        theirs.reconfigure(&[MOVED]);
        let config = Config {
            data_dir: theirs.path("data"),
            ..ours.load()
        };
        let error = StartupMemberList::resolve(&config).unwrap_err().to_string();
        assert!(error.contains("with servers at a:5, b:5, c:5"), "{error}");
    }
}

#[test]
fn zoo_cfg_names_the_list_and_keeps_its_permissions() {
    let server = Installation::new(Layout::Writable);
    fs::set_permissions(
        server.path("conf/zoo.cfg"),
        fs::Permissions::from_mode(0o600),
    )
    .unwrap();
    server.reconfigure(&[THREE]);
    for (name, ending) in [("zoo.cfg", "/zoo.cfg.dynamic.10\n"), ("zoo.cfg.bak", THREE)] {
        let path = server.path("conf").join(name);
        assert!(fs::read_to_string(&path).unwrap().ends_with(ending));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn no_truncation_or_flipped_bit_in_one_file_changes_the_voters() {
    let server = Installation::new(Layout::Writable);
    server.reconfigure(&[FOUR]);
    let voters = members(FOUR, 16).voters();

    for name in ["conf/zoo.cfg.dynamic.10", "data/zoo.cfg.dynamic.state"] {
        let intact = fs::read(server.path(name)).unwrap();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [&intact[..at], &flipped] {
                fs::write(server.path(name), damaged).unwrap();
                let list = StartupMemberList::resolve(&server.load()).unwrap();
                assert_eq!(list.members.voters(), voters, "{name} at {at}");
                if damaged.len() < intact.len() {
                    assert_list(&list, FOUR, 16);
                }
            }
        }

        fs::remove_file(server.path(name)).unwrap();
        assert_list(&server.start(), FOUR, 16);
        fs::write(server.path(name), intact).unwrap();
    }
}

#[test]
fn a_damaged_state_file_is_replaced_only_if_it_was_a_copy() {
    for layout in LAYOUTS {
        let server = Installation::new(layout);
        server.reconfigure(&[FOUR]);
        server.write("data/zoo.cfg.dynamic.state", "{");
        if layout == Layout::Writable {
            assert_warns(&server.start(), "is damaged");
            assert_eq!(server.start().warnings, [""; 0]);
        } else {
            StartupMemberList::resolve(&server.load()).unwrap_err();
        }
    }
}

#[test]
fn the_voters_of_a_dynamic_file_can_be_edited_without_the_state_file() {
    let server = Installation::new(Layout::Writable);
    server.reconfigure(&[FOUR]);
    server.write("conf/zoo.cfg.dynamic.10", THREE);
    assert_list(&server.start(), FOUR, 16);
    fs::remove_file(server.path("data/zoo.cfg.dynamic.state")).unwrap();
    assert_list(&server.start(), THREE, 16);

    // That start has stored the edited list.
    server.write("conf/zoo.cfg.dynamic.10", FOUR);
    assert_list(&server.start(), THREE, 16);
}

#[test]
fn rejects_unreadable_state_file_with_a_remedy() {
    let server = Installation::new(Layout::NoFile);
    server.write("data/zoo.cfg.dynamic.state", "{");
    let error = StartupMemberList::resolve(&server.load())
        .unwrap_err()
        .to_string();
    assert!(error.contains("remove this file"), "{error}");
}

#[test]
fn files_of_the_earlier_release_are_migrated_once() {
    for (layout, directory) in [
        (Layout::Writable, "conf"),
        (Layout::Writable, "data"),
        (Layout::SingleFile, "data"),
        (Layout::NoFile, "data"),
    ] {
        for last in [FOUR, MOVED, WITHOUT_ME] {
            let server = Installation::new(layout);
            server.commit_as_released(directory, THREE, 16);
            server.commit_as_released(directory, last, 17);
            server.write(
                &format!("{directory}/zoo.cfg.dynamic.700"),
                WITH_UNKNOWN_SERVERS,
            );
            let owner = server.path("data/zoo.cfg.dynamic.owner");
            assert_list(
                &StartupMemberList::resolve(&server.load()).unwrap(),
                last,
                17,
            );
            assert!(owner.exists(), "resolving changes nothing");
            assert_list(&server.start(), last, 17);
            assert!(!owner.exists());
            assert_list(&server.start(), last, 17);
        }
    }
}

#[test]
fn rejects_ambiguous_files_of_the_earlier_release() {
    let server = Installation::new(Layout::Writable);
    server.commit_as_released("conf", FOUR, 16);
    server.write("conf/zoo.cfg.dynamic.10", WITH_UNKNOWN_SERVERS);
    let error = StartupMemberList::resolve(&server.load())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("cannot determine the member list"),
        "{error}"
    );
}

#[test]
fn an_upgrade_does_not_return_a_static_server_to_an_older_dynamic_file() {
    let server = Installation::new(Layout::Writable);
    let name = |version: &str| {
        let path = server.path(&format!("conf/zoo.cfg.dynamic.{version}"));
        server.configure(false, &format!("dynamicConfigFile={}", path.display()));
    };
    server.commit_as_released("conf", THREE, 16);
    server.commit_as_released("conf", FOUR, 17);
    name("10");
    let error = StartupMemberList::resolve(&server.load())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("zoo.cfg.dynamic.11. Name that file"),
        "{error}"
    );
    name("11");
    assert_list(&server.start(), FOUR, 17);
}

#[test]
fn state_file_has_the_latest_list_version() {
    let installation = Installation::new(Layout::NoFile);
    let config = installation.load();
    assert_eq!(latest_list_version(&config), 0);
    let state = StateFile {
        members: View::parse(FOUR).unwrap().at_version(7).members().clone(),
        earlier: Vec::new(),
        overrides_config: true,
    };
    state.write(&config).unwrap();
    assert_eq!(latest_list_version(&config), 7);
}
