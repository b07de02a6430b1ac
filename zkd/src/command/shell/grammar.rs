//! The commands of the shell with their options, which are zkCli's, each with a long name as well; and how a line becomes
//! words.

use clap::{ArgGroup, Args, Parser, Subcommand, ValueEnum};

/// A line.
#[derive(Debug, Parser)]
#[command(multicall = true, disable_help_flag = false)]
pub(super) struct Line {
    #[command(subcommand)]
    pub(super) verb: Verb,
}

/// What a line asks for.
#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List the children of a znode.
    #[command(name = "ls")]
    Ls(Ls),
    /// Print the data of a znode.
    #[command(name = "get")]
    Get(Get),
    /// Create a znode.
    #[command(name = "create")]
    Create(Create),
    /// Replace the data of a znode.
    #[command(name = "set")]
    Set(Set),
    /// Print what is known of a znode beside its data.
    #[command(name = "stat")]
    Stat(Stat),
    /// Delete a znode without children.
    #[command(name = "delete")]
    Delete(Delete),
    /// Delete a znode and everything below it.
    #[command(name = "deleteall", alias = "rmr")]
    DeleteAll(DeleteAll),
    /// Print who may do what with a znode.
    #[command(name = "getAcl")]
    GetAcl(GetAcl),
    /// Say who may do what with a znode: SCHEME:ID:PERMS, with commas between several.
    #[command(name = "setAcl")]
    SetAcl(SetAcl),
    /// Add an identity to the session: addauth digest NAME:PASSWORD.
    #[command(name = "addauth")]
    AddAuth {
        scheme: String,
        auth: Option<String>,
    },
    /// Limit the znodes or bytes at and below a znode.
    #[command(name = "setquota")]
    SetQuota(SetQuota),
    /// Print the limits of a znode, and what is used of them.
    #[command(name = "listquota")]
    ListQuota { path: String },
    /// Remove limits of a znode; without an option all.
    #[command(name = "delquota")]
    DelQuota(DelQuota),
    /// Wait until the server has everything that the leader had committed.
    #[command(name = "sync")]
    Sync { path: String },
    /// List the ephemerals of this session, or those whose paths begin with PREFIX.
    #[command(name = "getEphemerals")]
    GetEphemerals { prefix: Option<String> },
    /// Count everything below a znode.
    #[command(name = "getAllChildrenNumber")]
    GetAllChildrenNumber { path: String },
    /// Watch a znode until the watch is removed.
    #[command(name = "addWatch")]
    AddWatch(AddWatch),
    /// Remove watches of a znode; without an option all of this session.
    #[command(name = "removewatches")]
    RemoveWatches(RemoveWatches),
    /// Print the identities of the session.
    #[command(name = "whoami")]
    WhoAmI,
    /// Print the members of the ensemble.
    #[command(name = "config")]
    Config(Config),
    /// Change the members of the ensemble.
    #[command(name = "reconfig")]
    Reconfig(Reconfig),
    /// List the last commands.
    #[command(name = "history")]
    History,
    /// Run a command of the history again.
    #[command(name = "redo")]
    Redo { number: usize },
    /// Show watch events, or do not; without a word say which.
    #[command(name = "printwatches")]
    PrintWatches { switch: Option<Switch> },
    /// Open a new session, there or with the same servers.
    #[command(name = "connect")]
    Connect {
        #[arg(value_name = "HOST:PORT,…[/CHROOT]")]
        servers: Option<String>,
    },
    /// Close the session.
    #[command(name = "close")]
    Close,
    /// Print the version.
    #[command(name = "version")]
    Version,
    /// Close the session and leave.
    #[command(name = "quit", visible_alias = "exit")]
    Quit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Switch {
    On,
    Off,
}

#[derive(Debug, Args)]
pub(super) struct Ls {
    /// Print its Stat as well.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Leave a watch.
    #[arg(short, long)]
    pub(super) watch: bool,
    /// List everything below it, one path a line.
    #[arg(short = 'R', long)]
    pub(super) recursive: bool,
    pub(super) path: String,
    #[command(flatten)]
    pub(super) old: OldWatch,
}

/// `get path watch`, as before there were options.
#[derive(Debug, Args)]
pub(super) struct OldWatch {
    #[arg(hide = true)]
    pub(super) word: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Get {
    /// Print its Stat as well.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Leave a watch.
    #[arg(short, long)]
    pub(super) watch: bool,
    /// Print the data in base64.
    #[arg(short, long, conflicts_with = "hex")]
    pub(super) base64: bool,
    /// Print the data as a hex dump.
    #[arg(short = 'x', long)]
    pub(super) hex: bool,
    pub(super) path: String,
    #[command(flatten)]
    pub(super) old: OldWatch,
}

#[derive(Debug, Args)]
pub(super) struct Create {
    /// Append a number that no other child has.
    #[arg(short, long, conflicts_with = "container")]
    pub(super) sequential: bool,
    /// Delete it when the session ends.
    #[arg(short, long, conflicts_with_all = ["container", "ttl"])]
    pub(super) ephemeral: bool,
    /// Delete it some time after its last child is gone.
    #[arg(short, long, conflicts_with = "ttl")]
    pub(super) container: bool,
    /// Delete it when it has had no children and no change for so long.
    #[arg(short, long, value_name = "MS", allow_negative_numbers = true)]
    pub(super) ttl: Option<i64>,
    /// The data are given in base64.
    #[arg(short, long)]
    pub(super) base64: bool,
    pub(super) path: String,
    #[arg(allow_negative_numbers = true)]
    pub(super) data: Option<String>,
    pub(super) acl: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Set {
    /// Print its new Stat.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Only if this is its version.
    #[arg(short, long, allow_negative_numbers = true, default_value_t = -1, hide_default_value = true)]
    pub(super) version: i32,
    /// The data are given in base64.
    #[arg(short, long)]
    pub(super) base64: bool,
    pub(super) path: String,
    #[arg(allow_negative_numbers = true)]
    pub(super) data: String,
}

#[derive(Debug, Args)]
pub(super) struct Stat {
    /// Leave a watch.
    #[arg(short, long)]
    pub(super) watch: bool,
    pub(super) path: String,
    #[command(flatten)]
    pub(super) old: OldWatch,
}

#[derive(Debug, Args)]
pub(super) struct Delete {
    /// Only if this is its version.
    #[arg(short, long, allow_negative_numbers = true, default_value_t = -1, hide_default_value = true)]
    pub(super) version: i32,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct DeleteAll {
    /// How many are deleted in one txn.
    #[arg(short, long, value_name = "SIZE", default_value_t = 1000)]
    pub(super) batch: usize,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct GetAcl {
    /// Print its Stat as well.
    #[arg(short, long)]
    pub(super) stat: bool,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct SetAcl {
    /// Print its new Stat.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Only if this is the version of its ACL.
    #[arg(short, long, allow_negative_numbers = true, default_value_t = -1, hide_default_value = true)]
    pub(super) version: i32,
    /// The same for everything below it.
    #[arg(short = 'R', long, conflicts_with = "stat")]
    pub(super) recursive: bool,
    pub(super) path: String,
    pub(super) acl: String,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("limit").required(true).multiple(true).args(["count", "bytes", "count_hard", "bytes_hard"]))]
pub(super) struct SetQuota {
    /// Warn in the server's log beyond so many znodes.
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(i64).range(1..))]
    pub(super) count: Option<i64>,
    /// Warn in the server's log beyond so many bytes.
    #[arg(short = 'b', long, value_name = "BYTES", value_parser = clap::value_parser!(i64).range(0..))]
    pub(super) bytes: Option<i64>,
    /// Refuse more znodes than that.
    #[arg(short = 'N', long, value_name = "COUNT", value_parser = clap::value_parser!(i64).range(1..))]
    pub(super) count_hard: Option<i64>,
    /// Refuse more bytes than that.
    #[arg(short = 'B', long, value_name = "BYTES", value_parser = clap::value_parser!(i64).range(0..))]
    pub(super) bytes_hard: Option<i64>,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct DelQuota {
    /// The count that warns.
    #[arg(short = 'n', long)]
    pub(super) count: bool,
    /// The bytes that warn.
    #[arg(short = 'b', long)]
    pub(super) bytes: bool,
    /// The count that refuses.
    #[arg(short = 'N', long)]
    pub(super) count_hard: bool,
    /// The bytes that refuse.
    #[arg(short = 'B', long)]
    pub(super) bytes_hard: bool,
    pub(super) path: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum Mode {
    /// The znode and its children.
    Persistent,
    /// The znode and everything below it.
    PersistentRecursive,
}

#[derive(Debug, Args)]
pub(super) struct AddWatch {
    /// What is watched.
    #[arg(short, long, ignore_case = true, value_enum, default_value_t = Mode::PersistentRecursive)]
    pub(super) mode: Mode,
    pub(super) path: String,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("kind").args(["children", "data", "persistent", "recursive", "any"]))]
pub(super) struct RemoveWatches {
    /// Watches of `ls -w`.
    #[arg(short, long)]
    pub(super) children: bool,
    /// Watches of `get -w` and `stat -w`.
    #[arg(short, long)]
    pub(super) data: bool,
    /// Watches of `addWatch -m PERSISTENT`.
    #[arg(short, long)]
    pub(super) persistent: bool,
    /// Watches of `addWatch`.
    #[arg(short, long)]
    pub(super) recursive: bool,
    /// All of them.
    #[arg(short, long)]
    pub(super) any: bool,
    /// Also if no server can be reached.
    #[arg(short, long)]
    pub(super) local: bool,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct Config {
    /// Print only the version, and where the servers take clients.
    #[arg(short, long)]
    pub(super) client: bool,
    /// Leave a watch.
    #[arg(short, long)]
    pub(super) watch: bool,
    /// Print its Stat as well.
    #[arg(short, long)]
    pub(super) stat: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args(["file", "members", "add", "remove"]))]
pub(super) struct Reconfig {
    /// Print the Stat of the new configuration.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Only if this is the version of the configuration, as `config` prints it.
    #[arg(short, long, value_parser = hex)]
    pub(super) version: Option<i64>,
    /// The new members are those of this file.
    #[arg(long, conflicts_with_all = ["members", "add", "remove"])]
    pub(super) file: Option<std::path::PathBuf>,
    /// The new members: server.N=HOST:PORT:PORT[:ROLE];PORT, with commas between them.
    #[arg(long, conflicts_with_all = ["add", "remove"])]
    pub(super) members: Option<String>,
    /// Servers to add or to change.
    #[arg(long)]
    pub(super) add: Option<String>,
    /// Numbers of servers to remove, with commas between them.
    #[arg(long)]
    pub(super) remove: Option<String>,
}

fn hex(text: &str) -> Result<i64, String> {
    i64::from_str_radix(text, 16).map_err(|_| "expected hexadecimal digits".to_owned())
}

/// Options that zkCli writes with one dash.
const ONE_DASH: [&str; 4] = ["-file", "-members", "-add", "-remove"];

impl Line {
    /// Reads the words of a line.
    pub(super) fn read(words: &[String]) -> Result<Self, clap::Error> {
        let is_reconfig = words.first().is_some_and(|word| word == "reconfig");
        let words = words.iter().map(|word| {
            let name = word.split('=').next().unwrap_or_default();
            if is_reconfig && ONE_DASH.contains(&name) {
                return format!("-{word}");
            }
            word.clone()
        });
        Self::try_parse_from(words)
    }
}

/// The words of a line: whatever stands between blanks, or between a quote and the next one like it.
pub(super) fn words(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut rest) = (Vec::new(), line.trim_start());
    while let Some(first) = rest.chars().next() {
        let (word, behind) = if matches!(first, '"' | '\'') {
            let inside = &rest[1..];
            let end = inside.find(first);
            let end = end.ok_or("a quote is never closed")?;
            (&inside[..end], &inside[end + 1..])
        } else {
            rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()))
        };
        words.push(word.to_owned());
        rest = behind.trim_start();
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_grammar_is_sound() {
        Line::command().debug_assert();
    }

    #[test]
    fn lines_fall_into_words() {
        for (line, expected) in [
            ("", &[][..]),
            ("  ls  /a ", &["ls", "/a"]),
            (
                "set /a \"two words\" 'x \" y'",
                &["set", "/a", "two words", "x \" y"],
            ),
            ("set /a it's", &["set", "/a", "it's"]),
            ("set /a ''", &["set", "/a", ""]),
        ] {
            assert_eq!(words(line).unwrap(), expected, "{line}");
        }
        assert!(words("set /a \"x").is_err());
    }

    #[test]
    fn options_stand_anywhere() {
        for line in [
            "set /a x -v 3 -s",
            "set -s -v 3 /a x",
            "set --stat --version=3 /a x",
            "set -sv3 /a x",
        ] {
            let Verb::Set(set) = Line::read(&words(line).unwrap()).unwrap().verb else {
                panic!("{line}");
            };
            assert!(set.stat && set.version == 3 && set.path == "/a", "{line}");
        }
        for line in [
            "set /a -5",
            "reconfig -remove 3 -v 1f",
            "reconfig --add server.4=a:1:2;3",
            "get /a true",
            "create -s -e /a",
            "addWatch -m persistent /a",
            "exit",
        ] {
            assert!(Line::read(&words(line).unwrap()).is_ok(), "{line}");
        }
        for line in [
            "create -c -e /a",
            "setquota /a",
            "setquota -n 0 /a",
            "reconfig",
            "reconfig -file f -add x",
            "set /a {\"x\": 1}",
            "removewatches -c -d /a",
        ] {
            assert!(Line::read(&words(line).unwrap()).is_err(), "{line}");
        }
    }
}
