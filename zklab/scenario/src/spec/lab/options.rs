//! The table of lab options. A row has an option's key in a scenario, its schema, its parser, its
//! formatter and its flags.
//!
//! A new option needs a field in [`LabSetup`], a row here, and the code that uses the field.
//!
//! [`LabSetup`]: zklab_ensemble::supervisor::description::LabSetup

use std::path::PathBuf;

use clap::value_parser;
use zklab_base::clock::duration;
use zklab_ensemble::cluster::apps::AppRequest;
use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};
use zklab_ensemble::fault::options::JvmOptionsParser;
use zklab_ensemble::node::settings::{parse_setting, parse_variable};
use zklab_net::links::NetKind;

use super::row::{Flag, LabOption, OverrideNotice, repeatable, switch};
use super::values::{
    app_pairs, format_path, format_switch, format_time, override_entries, parse_apps,
    parse_candidates, parse_data, parse_net, parse_node_server, parse_pairs, parse_path,
    parse_port, parse_profile, parse_server, parse_settings, parse_versions, version_pairs,
    whole_ms_in_us,
};
use crate::spec::reader::bounded_choice;
use crate::spec::toml_text::{quoted, render_list, render_pairs};
use crate::spec::value_type::ValueType;

/// The names of the flags in the order of the help. A flag that is not listed comes last.
pub(super) const HELP_ORDER: &str = "nodes observers server version-of upgrade-to tick net publish \
    profile no-wire data app restart-apps relay no-relay from from-logs tls set env jvm auth jaas \
    disk-faults disk-writes";

/// The options, in the order in which they are parsed, applied and saved.
pub(super) const OPTIONS: &[LabOption] = &[
    LabOption {
        key: "nodes",
        schema: ValueType::Count,
        parse: |value, lab| {
            lab.nodes = bounded_choice(value, Unit::Count, 1, 25)?;
            Ok(())
        },
        format: |lab| Some(lab.nodes.to_string()),
        flags: &[Flag {
            name: "nodes",
            help: "Number of voting servers",
            is_common: true,
            define: |flag| {
                flag.short('n')
                    .value_name("N")
                    .value_parser(value_parser!(u8).range(1..=250))
            },
            apply: |values, lab| lab.nodes = AmountDistribution::fixed(values.first::<u8>().into()),
        }],
        notice: OverrideNotice::Value(|written, used| written.nodes != used.nodes),
    },
    LabOption {
        key: "observers",
        schema: ValueType::Count,
        parse: |value, lab| {
            lab.observers = bounded_choice(value, Unit::Count, 0, 25)?;
            Ok(())
        },
        format: |lab| Some(lab.observers.to_string()),
        flags: &[Flag {
            name: "observers",
            help: "Number of observers, in addition to the voting servers",
            is_common: true,
            define: |flag| {
                flag.short('o')
                    .value_name("M")
                    .value_parser(value_parser!(u8).range(0..=249))
            },
            apply: |values, lab| {
                lab.observers = AmountDistribution::fixed(values.first::<u8>().into())
            },
        }],
        notice: OverrideNotice::Value(|written, used| written.observers != used.observers),
    },
    LabOption {
        key: "tick",
        schema: ValueType::Time,
        parse: |value, lab| {
            lab.tick = bounded_choice(value, Unit::Time, 1_000, 60_000_000)?;
            Ok(())
        },
        format: |lab| Some(format_time(lab.tick_us)),
        flags: &[Flag {
            name: "tick",
            help: "The servers' tickTime",
            is_common: false,
            define: |flag| flag.value_name("DURATION").value_parser(duration),
            apply: |values, lab| {
                lab.tick = AmountDistribution::fixed(whole_ms_in_us(values.first()).max(1000))
            },
        }],
        notice: OverrideNotice::Value(|written, used| written.tick != used.tick),
    },
    LabOption {
        key: "net",
        schema: ValueType::Text,
        parse: |value, lab| {
            lab.net = parse_net(value)?;
            Ok(())
        },
        format: |lab| Some(quoted(&lab.net.to_string())),
        flags: &[Flag {
            name: "net",
            help: "Network type. With `tun` or `packet` (which does not need /dev/net/tun), each \
                   node has its own network namespace. With `proxy`, which needs no privilege, \
                   the lab carries the nodes' connections. With `loopback`, nodes connect \
                   directly and network faults are unavailable. `auto` picks the scenario's \
                   setting, or else the first of these that works",
            is_common: false,
            define: |flag| flag.value_name("NET").value_parser(value_parser!(NetKind)),
            apply: |values, lab| {
                let net = values.first();
                if net != NetKind::Auto {
                    lab.net = net;
                }
            },
        }],
        notice: OverrideNotice::Value(|written, used| {
            written.net != used.net && written.net != NetKind::Auto
        }),
    },
    LabOption {
        key: "data",
        schema: ValueType::Texts,
        parse: |value, lab| {
            lab.data = parse_candidates(value, parse_data)?;
            Ok(())
        },
        format: |lab| Some(quoted(&lab.data)),
        flags: &[Flag {
            name: "data",
            help: "Data location: `tmpfs`, `disk`, or a directory, which is kept (default: \
                   tmpfs, or disk if /dev/shm is small)",
            is_common: true,
            define: |flag| flag.value_name("LOCATION"),
            apply: |values, lab| lab.data = vec![values.first()],
        }],
        notice: OverrideNotice::Value(|written, used| {
            written.data != used.data && written.data != ["auto"]
        }),
    },
    LabOption {
        key: "profile",
        schema: ValueType::Texts,
        parse: |value, lab| {
            lab.profile = parse_candidates(value, parse_profile)?;
            Ok(())
        },
        format: |lab| lab.profile.as_deref().map(quoted),
        flags: &[Flag {
            name: "profile",
            help: "Link profile: lan, wan3, lossy, or a TOML file",
            is_common: true,
            define: |flag| flag.value_name("PROFILE"),
            apply: |values, lab| lab.profile = vec![values.first()],
        }],
        notice: OverrideNotice::Value(|written, used| written.profile != used.profile),
    },
    LabOption {
        key: "server",
        schema: ValueType::Text,
        parse: |value, lab| {
            lab.setup.server = Some(parse_server(value)?);
            Ok(())
        },
        format: |lab| lab.setup.server.as_deref().map(quoted),
        flags: &[Flag {
            name: "server",
            help: "Server to run: a zkd binary, `apache`, `apache:VERSION`, `apache:DIR`, or \
                   `mixed` for Apache on every second node (default: the zkd next to zklab, or \
                   on the PATH)",
            is_common: true,
            define: |flag| flag.value_name("SERVER"),
            apply: |values, lab| lab.setup.server = Some(values.first()),
        }],
        notice: OverrideNotice::Value(|written, used| written.setup.server != used.setup.server),
    },
    LabOption {
        key: "version_of",
        schema: ValueType::Pairs,
        parse: |value, lab| {
            lab.setup.version_of = parse_versions(value)?;
            Ok(())
        },
        format: |lab| render_pairs(&version_pairs(&lab.setup)),
        flags: &[Flag {
            name: "version-of",
            help: "Run a different server on one node: n3=apache (repeatable)",
            is_common: false,
            define: |flag| repeatable(flag, "NODE=SERVER").value_parser(parse_node_server),
            apply: |values, lab| {
                override_entries(&mut lab.setup.version_of, values.all(), |(node, _)| node);
            },
        }],
        notice: OverrideNotice::Entries(version_pairs),
    },
    LabOption {
        key: "upgrade_to",
        schema: ValueType::Text,
        parse: |value, lab| {
            lab.setup.upgrade_to = Some(parse_server(value)?);
            Ok(())
        },
        format: |lab| lab.setup.upgrade_to.as_deref().map(quoted),
        flags: &[Flag {
            name: "upgrade-to",
            help: "The server of the scenario `upgrade`, and of `restart --server upgrade` \
                   (default: zkd)",
            is_common: false,
            define: |flag| flag.value_name("SERVER"),
            apply: |values, lab| lab.setup.upgrade_to = Some(values.first()),
        }],
        notice: OverrideNotice::Never,
    },
    LabOption {
        key: "set",
        schema: ValueType::Choices,
        parse: parse_settings,
        format: |lab| render_pairs(&lab.setup.settings.config),
        flags: &[Flag {
            name: "set",
            help: "Add a setting to every server's zoo.cfg: --set jute.maxbuffer=4194304 \
                   (repeatable)",
            is_common: true,
            define: |flag| repeatable(flag, "KEY=VALUE").value_parser(parse_setting),
            apply: |values, lab| {
                override_entries(&mut lab.setup.settings.config, values.all(), |(key, _)| key);
            },
        }],
        notice: OverrideNotice::Entries(|setup| setup.settings.config.clone()),
    },
    LabOption {
        key: "env",
        schema: ValueType::Pairs,
        parse: |value, lab| {
            lab.setup.settings.env = parse_pairs(value, parse_variable)?;
            Ok(())
        },
        format: |lab| render_pairs(&lab.setup.settings.env),
        flags: &[Flag {
            name: "env",
            help: "Set an environment variable for every server (repeatable)",
            is_common: false,
            define: |flag| repeatable(flag, "NAME=VALUE").value_parser(parse_variable),
            apply: |values, lab| {
                override_entries(&mut lab.setup.settings.env, values.all(), |(name, _)| name);
            },
        }],
        notice: OverrideNotice::Entries(|setup| setup.settings.env.clone()),
    },
    LabOption {
        key: "apps",
        schema: ValueType::Pairs,
        parse: |value, lab| {
            lab.setup.apps = parse_apps(value)?;
            Ok(())
        },
        format: |lab| render_pairs(&app_pairs(&lab.setup)),
        flags: &[Flag {
            name: "app",
            help: "Run your application in the lab: a shell command that gets ZK_HOSTS, its own \
                   address in ZKLAB_ADDR, and its own links to the servers and the other \
                   applications (repeatable)",
            is_common: true,
            define: |flag| repeatable(flag, "NAME=COMMAND").value_parser(AppRequest::parse),
            apply: |values, lab| {
                let mut apps = values.all::<AppRequest>();
                for app in &mut apps {
                    app.is_private = true;
                }
                override_entries(&mut lab.setup.apps, apps, |app| &app.name);
            },
        }],
        notice: OverrideNotice::Entries(app_pairs),
    },
    LabOption {
        key: "restart_apps",
        schema: ValueType::Time,
        parse: |value, lab| {
            lab.setup.restart_apps_us = Some(value.amount(Unit::Time)?);
            Ok(())
        },
        format: |lab| lab.setup.restart_apps_us.map(format_time),
        flags: &[Flag {
            name: "restart-apps",
            help: "Restart an application this long after it exits on its own, as systemd or \
                   Kubernetes would",
            is_common: false,
            define: |flag| flag.value_name("DELAY").value_parser(duration),
            apply: |values, lab| lab.setup.restart_apps_us = Some(whole_ms_in_us(values.first())),
        }],
        notice: OverrideNotice::Value(|written, used| {
            written.setup.restart_apps_us != used.setup.restart_apps_us
        }),
    },
    LabOption {
        key: "leader",
        schema: ValueType::Text,
        parse: |value, lab| {
            lab.setup.leader = Some(value.node(lab.nodes.smallest())?);
            Ok(())
        },
        format: |lab| lab.setup.leader.map(|node| quoted(&node.to_string())),
        flags: &[],
        notice: OverrideNotice::Never,
    },
    LabOption {
        key: "relay",
        schema: ValueType::Boolean,
        parse: |value, lab| {
            lab.setup.forces_relay = value.boolean()?;
            Ok(())
        },
        format: |lab| format_switch(lab.setup.forces_relay),
        flags: &[
            Flag {
                name: "relay",
                help: "Start with the relay for request faults and `trace`, at addresses of its own \
                   that your programs get in ZK_HOSTS (default: with `test`, or when a fault \
                   needs it)",
                is_common: false,
                define: switch,
                apply: |_, lab| lab.setup.forces_relay = true,
            },
            Flag {
                name: "no-relay",
                help: "Connect your programs directly to the servers, unless a fault needs the \
                   relay. Their traffic is then not recorded",
                is_common: false,
                define: |flag| switch(flag).conflicts_with("relay"),
                apply: |_, lab| lab.setup.forces_relay = false,
            },
        ],
        notice: OverrideNotice::Value(|written, used| {
            written.setup.forces_relay != used.setup.forces_relay
        }),
    },
    LabOption {
        key: "jvm",
        schema: ValueType::Texts,
        parse: |value, lab| {
            lab.setup.settings.jvm = value.texts()?;
            Ok(())
        },
        format: |lab| render_list(&lab.setup.settings.jvm),
        flags: &[Flag {
            name: "jvm",
            help: "Options to append to SERVER_JVMFLAGS, which both servers read: --jvm -Xmx1g \
                   (repeatable)",
            is_common: false,
            define: |flag| {
                repeatable(flag, "OPTIONS")
                    .allow_hyphen_values(true)
                    .value_parser(JvmOptionsParser)
            },
            apply: |values, lab| {
                override_entries(&mut lab.setup.settings.jvm, values.all(), |options| options);
            },
        }],
        notice: OverrideNotice::Never,
    },
    LabOption {
        key: "auth",
        schema: ValueType::Texts,
        parse: |value, lab| {
            lab.setup.settings.auth = value.texts()?;
            Ok(())
        },
        format: |lab| render_list(&lab.setup.settings.auth),
        flags: &[Flag {
            name: "auth",
            help: "Give the lab's own clients this identity too, such as your own super user: \
                   digest:USER:PASSWORD (repeatable)",
            is_common: false,
            define: |flag| repeatable(flag, "SCHEME:CREDENTIALS"),
            apply: |values, lab| {
                override_entries(&mut lab.setup.settings.auth, values.all(), |identity| {
                    identity
                });
            },
        }],
        notice: OverrideNotice::Never,
    },
    LabOption {
        key: "jaas",
        schema: ValueType::Text,
        parse: |value, lab| {
            lab.setup.settings.jaas = Some(parse_path(value)?.into());
            Ok(())
        },
        format: |lab| lab.setup.settings.jaas.as_deref().map(format_path),
        flags: &[Flag {
            name: "jaas",
            help: "Log the lab's own clients in with SASL, as the user in the Client section of \
                   this JAAS file (default: a user of the servers' JAAS file, if they require \
                   SASL)",
            is_common: false,
            define: |flag| flag.value_name("FILE").value_parser(value_parser!(PathBuf)),
            apply: |values, lab| {
                let file = values.first::<PathBuf>();
                lab.setup.settings.jaas = Some(std::path::absolute(&file).unwrap_or(file));
            },
        }],
        notice: OverrideNotice::Never,
    },
    // This adds the settings that `set` lacks, and is saved as those.
    LabOption {
        key: "tls",
        schema: ValueType::Boolean,
        parse: |value, lab| {
            if value.boolean()? {
                lab.setup.settings.enable_tls();
            }
            Ok(())
        },
        format: |_| None,
        flags: &[Flag {
            name: "tls",
            help: "Use TLS between the servers and on a second client port, with certificates \
                   from the lab's own CA; `zklab env` names the addresses and the files",
            is_common: false,
            define: switch,
            apply: |_, lab| lab.setup.settings.enable_tls(),
        }],
        notice: OverrideNotice::Never,
    },
    // `from` and `from_logs` give defaults to other options, so `import` reads them separately.
    LabOption {
        key: "from",
        schema: ValueType::Texts,
        parse: |_, _| Ok(()),
        format: |lab| Some(format_path(&lab.setup.from.as_ref()?.dir)),
        flags: &[Flag {
            name: "from",
            help: "Copy an ensemble. A zoo.cfg gives its settings, its size and its data. A \
                   dataDir gives only data, and can follow in a second --from. The originals are \
                   only read",
            is_common: true,
            define: |flag| repeatable(flag, "ZOO_CFG|DIR").value_parser(value_parser!(PathBuf)),
            apply: |_, _| (),
        }],
        notice: OverrideNotice::Value(|written, used| written.setup.from != used.setup.from),
    },
    LabOption {
        key: "from_logs",
        schema: ValueType::Text,
        parse: |_, _| Ok(()),
        format: |lab| lab.setup.from.as_ref()?.logs.as_deref().map(format_path),
        flags: &[Flag {
            name: "from-logs",
            help: "With --from: the server's dataLogDir, if it is separate",
            is_common: false,
            define: |flag| {
                flag.value_name("DIR")
                    .value_parser(value_parser!(PathBuf))
                    .requires("from")
            },
            apply: |_, _| (),
        }],
        notice: OverrideNotice::Never,
    },
    LabOption {
        key: "publish",
        schema: ValueType::Integer,
        parse: |value, lab| {
            lab.setup.publish = Some(parse_port(value)?);
            Ok(())
        },
        format: |lab| lab.setup.publish.map(|port| port.to_string()),
        flags: &[Flag {
            name: "publish",
            help: "Serve on consecutive ports of 127.0.0.1, starting at this one (default: the \
                   first free ports from 2181)",
            is_common: false,
            define: |flag| {
                flag.value_name("PORT")
                    .value_parser(value_parser!(u16).range(1..))
            },
            apply: |values, lab| lab.setup.publish = Some(values.first()),
        }],
        notice: OverrideNotice::Value(|written, used| written.setup.publish != used.setup.publish),
    },
    LabOption {
        key: "no_wire",
        schema: ValueType::Boolean,
        parse: |value, lab| {
            lab.setup.no_wire = value.boolean()?;
            Ok(())
        },
        format: |lab| format_switch(lab.setup.no_wire),
        flags: &[Flag {
            name: "no-wire",
            help: "Do not decode traffic between servers; this disables `drop` and `hold`, and \
                   election timings come only from the servers",
            is_common: false,
            define: switch,
            apply: |_, lab| lab.setup.no_wire = true,
        }],
        notice: OverrideNotice::Value(|written, used| written.setup.no_wire != used.setup.no_wire),
    },
    LabOption {
        key: "disk_faults",
        schema: ValueType::Boolean,
        parse: |value, lab| {
            if value.boolean()? {
                lab.setup.disks = InterceptMode::Syncs;
            }
            Ok(())
        },
        format: |lab| format_switch(lab.setup.disks == InterceptMode::Syncs),
        flags: &[Flag {
            name: "disk-faults",
            help: "Intercept fsync calls from the start. Otherwise a command's first disk fault \
                   or power loss restarts the servers",
            is_common: false,
            define: switch,
            apply: |_, lab| lab.setup.disks = lab.setup.disks.max(InterceptMode::Syncs),
        }],
        notice: OverrideNotice::Value(|written, used| written.setup.disks != used.setup.disks),
    },
    LabOption {
        key: "disk_writes",
        schema: ValueType::Boolean,
        parse: |value, lab| {
            if value.boolean()? {
                lab.setup.disks = InterceptMode::Writes;
            }
            Ok(())
        },
        format: |lab| format_switch(lab.setup.disks == InterceptMode::Writes),
        flags: &[Flag {
            name: "disk-writes",
            help: "Also intercept writes, which enables `disk --full`; adds a few microseconds \
                   to each write",
            is_common: false,
            define: switch,
            apply: |_, lab| lab.setup.disks = InterceptMode::Writes,
        }],
        notice: OverrideNotice::Value(|written, used| written.setup.disks != used.setup.disks),
    },
];
