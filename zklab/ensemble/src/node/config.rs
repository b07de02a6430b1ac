//! Renders `zoo.cfg` and `myid` of a node, and writes them.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use zkd_state::auth::digest_id;
use zklab_base::error::{ErrorContext, LabError};
use zklab_net::links::Network;

use super::omitted_settings::SUPER_DIGEST_KEY;
use super::tls::NodeEntries;
use super::{NodeSpec, Settings, VotingRole, private_files};

/// The `initLimit` of a lab, unless the user sets one.
pub(super) const INIT_LIMIT: u32 = 10;
/// The `syncLimit` of a lab, unless the user sets one.
pub(super) const SYNC_LIMIT: u32 = 5;

/// The defaults of the servers for the keys to which a lab otherwise gives another value.
pub(crate) const SERVER_DEFAULTS: [(&str, &str); 4] = [
    ("maxClientCnxns", "60"),
    ("autopurge.purgeInterval", "0"),
    ("reconfigEnabled", "false"),
    ("maxSessionTimeout", "-1"),
];

/// Name of the copy of `zoo.cfg` that a server may rewrite.
const WRITABLE_CONFIG_FILE: &str = "zoo.cfg.live";

/// Configuration shared by all nodes of a lab.
#[derive(Clone, Copy, Debug)]
pub struct CommonConfig<'a> {
    /// All nodes of the lab.
    pub nodes: &'a [NodeSpec],
    /// The servers' `tickTime`, in milliseconds.
    pub tick_ms: u64,
    /// The network, which provides addresses and ports.
    pub net: &'a dyn Network,
    /// Additional settings from the user.
    pub settings: &'a Settings,
    /// Whether the lab changes membership with `reconfig`.
    pub is_dynamic: bool,
    /// `user:password` of the lab's super user.
    pub super_user: &'a str,
}

/// Renders the `zoo.cfg` of `node`.
#[must_use]
pub(crate) fn zoo_cfg(node: &NodeSpec, common: CommonConfig<'_>) -> String {
    render(&entries(node, common))
}

/// Returns the lab's and the user's entries of a node's `zoo.cfg`.
fn entries(node: &NodeSpec, common: CommonConfig<'_>) -> Vec<(String, String)> {
    let mut lines = base_entries(node, common);
    let address = common.net.address(node.id).to_string();
    common.settings.apply(&mut lines, &address);
    lines
}

fn render(lines: &[(String, String)]) -> String {
    let mut text = String::new();
    for (key, value) in lines {
        writeln!(text, "{key}={value}").expect("writing to a String cannot fail");
    }
    text
}

/// Returns the `zoo.cfg` entries that the lab sets, before the user's settings are applied.
fn base_entries(node: &NodeSpec, common: CommonConfig<'_>) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    let client_port = common.net.client_port();
    let mut line = |key: &str, value: &dyn std::fmt::Display| {
        lines.push((key.to_owned(), value.to_string()));
    };

    line("tickTime", &common.tick_ms);
    line("initLimit", &INIT_LIMIT);
    line("syncLimit", &SYNC_LIMIT);
    line("dataDir", &escape_value(&node.data_dir().to_string_lossy()));
    line("maxClientCnxns", &0);
    line("4lw.commands.whitelist", &"*");
    line("admin.enableServer", &false);
    line("autopurge.purgeInterval", &1);
    if common.settings.allows_lab_super_user() {
        line(SUPER_DIGEST_KEY, &digest_id(common.super_user));
    }

    if common.nodes.len() == 1 {
        line("clientPort", &client_port);
        line("clientPortAddress", &common.net.address(node.id));
        return lines;
    }

    line("standaloneEnabled", &false);
    if common.is_dynamic {
        line("reconfigEnabled", &true);
    }
    if node.membership == VotingRole::Observer {
        line("peerType", &"observer");
    }
    for other in common.nodes {
        line(
            &format!("server.{}", other.id.sid()),
            &server_line(other, common.net),
        );
    }
    lines
}

/// Escapes a value for one line of `zoo.cfg`.
pub(crate) fn escape_value(value: &str) -> String {
    let value = value.replace('\\', "\\u005c");
    value.replace('\n', "\\n").replace('\r', "\\r")
}

/// Returns the value of a node's `server.N` line.
#[must_use]
pub(crate) fn server_line(node: &NodeSpec, net: &dyn Network) -> String {
    let (address, client_port) = (net.address(node.id), net.client_port());
    let role = match node.membership {
        VotingRole::Voter => "participant",
        VotingRole::Observer => "observer",
    };
    let (quorum_port, election_port) = net.peer_ports();
    format!("{address}:{quorum_port}:{election_port}:{role};{address}:{client_port}")
}

/// Creates the node's data directory and `myid`, and removes saved dynamic configurations. Existing
/// data is kept. If the lab has imported data, only its owner can enter the directory.
///
/// # Errors
/// Fails if a file or directory cannot be created or removed.
pub fn prepare(node: &NodeSpec, has_imported_data: bool) -> Result<(), LabError> {
    let data = node.data_dir();
    let created = if has_imported_data {
        private_files::create_dir(&data).and_then(|()| fs::write(node.import_marker(), ""))
    } else {
        fs::create_dir_all(&data)
    };
    created.doing(|| format!("cannot create {}", data.display()))?;

    let myid = data.join("myid");
    fs::write(&myid, format!("{}\n", node.id.sid()))
        .doing(|| format!("cannot write {}", myid.display()))?;
    // A member list saved by a server, perhaps in an earlier lab, would override the new one.
    for entry in [&node.dir, &data]
        .into_iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("zoo.cfg.dynamic.") || name.starts_with(WRITABLE_CONFIG_FILE) {
            fs::remove_file(entry.path())
                .doing(|| format!("cannot remove {}", entry.path().display()))?;
        }
    }
    Ok(())
}

/// Creates the directory that `datadir.autocreate=false` forbids the server to create, as an operator
/// does on a new disk.
///
/// # Errors
/// Fails if the directory cannot be created.
pub(crate) fn provide_version_dir(node: &NodeSpec, settings: &Settings) -> Result<(), LabError> {
    let dir = node.data_dir().join("version-2");
    if settings.turns_off("datadir.autocreate") {
        fs::create_dir_all(&dir).doing(|| format!("cannot create {}", dir.display()))?;
    }
    Ok(())
}

/// Lets a server of a new ensemble create its database despite `db.autocreate=false`, as
/// `zkServer-initialize.sh` does. The server removes the file.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) fn allow_new_database(node: &NodeSpec, settings: &Settings) -> Result<(), LabError> {
    let file = node.data_dir().join("initialize");
    if settings.turns_off("db.autocreate") {
        fs::write(&file, "").doing(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

/// Returns the configuration file to start the server with.
///
/// With `reconfigEnabled`, a server moves the member list out of its configuration file, but
/// scripts read that list from `zoo.cfg`. The server therefore gets a copy, which keeps the
/// reference to its saved dynamic configuration.
///
/// # Errors
/// Fails if the copy cannot be written.
pub(crate) fn startup_file(node: &NodeSpec) -> Result<PathBuf, LabError> {
    let config = node.config_file();
    let live = node.dir.join(WRITABLE_CONFIG_FILE);
    // If the file is unreadable, let the server report the error.
    let text = fs::read_to_string(&config).unwrap_or_default();
    if node.server.is_apache_3_4() {
        let copy = node.dir.join("zoo-3.4.cfg");
        private_files::write(&copy, in_syntax_of_3_4(&text, node))
            .doing(|| format!("cannot write {}", copy.display()))?;
        return Ok(copy);
    }

    let mut lines: Vec<&str> = text.lines().collect();
    if !lines.contains(&"reconfigEnabled=true") {
        return Ok(config);
    }

    let previous = fs::read_to_string(&live).unwrap_or_default();
    if let Some(dynamic_file_line) = previous
        .lines()
        .find(|line| line.starts_with("dynamicConfigFile="))
    {
        let moved = [
            "server.",
            "group.",
            "weight.",
            "peerType",
            "dynamicConfigFile",
        ];
        lines.retain(|line| !moved.iter().any(|key| line.starts_with(key)));
        lines.push(dynamic_file_line);
    }

    private_files::write(&live, lines.join("\n") + "\n")
        .doing(|| format!("cannot write {}", live.display()))?;
    Ok(live)
}

/// Writes the node's `zoo.cfg`, and the certificates that it lacks.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(node: &NodeSpec, common: CommonConfig<'_>) -> Result<(), LabError> {
    let mut lines = entries(node, common);
    let flags = common.settings.jvm_flags().into_iter();
    let flags = Vec::from_iter(flags.chain(common.settings.jvm.clone())).join(" ");
    NodeEntries::new(&mut lines, &flags).supply_stores(node, common.net.address(node.id))?;

    let config = node.config_file();
    private_files::write(&config, render(&lines))
        .doing(|| format!("cannot write {}", config.display()))
}

/// Moves the node's client address out of the member list, and drops those of the other nodes.
fn in_syntax_of_3_4(config: &str, node: &NodeSpec) -> String {
    let own = format!("server.{}=", node.id.sid());
    let convert = |line: &str| {
        let (peer, client) = line
            .split_once(';')
            .filter(|_| line.starts_with("server."))?;
        let (host, port) = client.split_once(':')?;
        Some(match line.starts_with(&own) {
            true => format!("{peer}\nclientPortAddress={host}\nclientPort={port}\n"),
            false => format!("{peer}\n"),
        })
    };
    let lines = config.lines();
    lines
        .map(|line| convert(line).unwrap_or_else(|| format!("{line}\n")))
        .collect()
}

#[cfg(test)]
mod tests {
    use zklab_base::id::NodeId;
    use zklab_net::links::Loopback;

    use super::*;
    use crate::node::ServerKind;

    fn spec(number: u8, membership: VotingRole) -> NodeSpec {
        NodeSpec {
            id: NodeId(number),
            membership,
            server: ServerKind::Zkd("/zkd".into()),
            dir: format!("/lab/n{number}").into(),
        }
    }

    #[test]
    fn observer_config_sets_peer_type() {
        let nodes = [spec(1, VotingRole::Voter), spec(2, VotingRole::Observer)];
        let net = Loopback::claim(&[]).unwrap();
        let common = CommonConfig {
            is_dynamic: false,
            super_user: "a:b",
            nodes: &nodes,
            tick_ms: 2000,
            net: &net,
            settings: &Settings::default(),
        };
        let one = net.address(NodeId(1));
        let two = net.address(NodeId(2));
        let text = zoo_cfg(&nodes[1], common);
        assert!(text.contains("peerType=observer\n"));
        // The lab avoids the usual ports if another program has them.
        let (client, (quorum, election)) = (net.client_port(), net.peer_ports());
        assert!(text.contains(&format!(
            "server.1={one}:{quorum}:{election}:participant;{one}:{client}\n\
             server.2={two}:{quorum}:{election}:observer;{two}:{client}\n"
        )));
        assert!(!zoo_cfg(&nodes[0], common).contains("peerType"));
    }

    #[test]
    fn apache_3_4_gets_its_client_address_in_separate_keys() {
        let config = "x=a;b:1\nserver.1=a:1:2;a:3\nserver.10=b:1:2;b:3\n";
        assert_eq!(
            in_syntax_of_3_4(config, &spec(1, VotingRole::Voter)),
            "x=a;b:1\nserver.1=a:1:2\nclientPortAddress=a\nclientPort=3\nserver.10=b:1:2\n"
        );
    }

    #[test]
    fn single_node_is_standalone() {
        let nodes = [spec(1, VotingRole::Voter)];
        let net = Loopback::claim(&[]).unwrap();
        let common = CommonConfig {
            is_dynamic: false,
            super_user: "a:b",
            nodes: &nodes,
            tick_ms: 500,
            net: &net,
            settings: &Settings::default(),
        };
        let text = zoo_cfg(&nodes[0], common);
        assert!(text.contains("tickTime=500\n"));
        assert!(text.contains(&format!("clientPort={}\n", net.client_port())));
        assert!(!text.contains("server."));
    }
}
