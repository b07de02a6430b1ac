//! The shell's commands and options, and the tokenizer for command lines. The options are zkCli's,
//! and each also has a long name.

use clap::{ArgGroup, Args, Parser, Subcommand, ValueEnum};

/// A parsed command line.
#[derive(Debug, Parser)]
#[command(multicall = true, disable_help_flag = false)]
pub(super) struct CommandLine {
    #[command(subcommand)]
    pub(super) verb: ShellCommand,
}

/// The commands of the shell.
#[derive(Debug, Subcommand)]
pub(super) enum ShellCommand {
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
    /// Print the metadata (Stat) of a znode.
    #[command(name = "stat")]
    Stat(Stat),
    /// Delete a znode that has no children.
    #[command(name = "delete")]
    Delete(Delete),
    /// Delete a znode and all its descendants.
    #[command(name = "deleteall", alias = "rmr")]
    DeleteAll(DeleteAll),
    /// Print the ACL of a znode.
    #[command(name = "getAcl")]
    GetAcl(GetAcl),
    /// Set the ACL of a znode: a comma-separated list of SCHEME:ID:PERMS.
    #[command(name = "setAcl")]
    SetAcl(SetAcl),
    /// Add credentials to the session: addauth digest NAME:PASSWORD.
    #[command(name = "addauth")]
    AddAuth {
        scheme: String,
        auth: Option<String>,
    },
    /// Set a quota on the number of znodes or bytes in a subtree.
    #[command(name = "setquota")]
    SetQuota(SetQuota),
    /// Print the quota of a subtree and its current usage.
    #[command(name = "listquota")]
    ListQuota { path: String },
    /// Remove a quota. Without options, removes all its limits.
    #[command(name = "delquota")]
    DelQuota(DelQuota),
    /// Wait until the server has caught up with the leader.
    #[command(name = "sync")]
    Sync { path: String },
    /// List this session's ephemeral znodes, optionally only those whose paths start with PREFIX.
    #[command(name = "getEphemerals")]
    GetEphemerals { prefix: Option<String> },
    /// Count all descendants of a znode.
    #[command(name = "getAllChildrenNumber")]
    GetAllChildrenNumber { path: String },
    /// Set a persistent watch on a znode.
    #[command(name = "addWatch")]
    AddWatch(AddWatch),
    /// Remove this session's watches on a znode. Without options, removes all types.
    #[command(name = "removewatches")]
    RemoveWatches(RemoveWatches),
    /// Print the identities of the session.
    #[command(name = "whoami")]
    WhoAmI,
    /// Print the members of the ensemble.
    #[command(name = "config")]
    Config(ConfigArgs),
    /// Change the members of the ensemble.
    #[command(name = "reconfig")]
    Reconfig(ReconfigArgs),
    /// List recent commands.
    #[command(name = "history")]
    History,
    /// Repeat a command from the history.
    #[command(name = "redo")]
    Redo { number: usize },
    /// Turn the printing of watch events on or off, or show the current setting.
    #[command(name = "printwatches")]
    PrintWatches { switch: Option<OnOff> },
    /// Open a new session, with the given servers or the current ones.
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
    /// Close the session and exit.
    #[command(name = "quit", visible_alias = "exit")]
    Quit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum OnOff {
    On,
    Off,
}

#[derive(Debug, Args)]
pub(super) struct Ls {
    /// Also print the znode's Stat.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Set a watch.
    #[arg(short, long)]
    pub(super) watch: bool,
    /// List all descendants, one path per line.
    #[arg(short = 'R', long)]
    pub(super) recursive: bool,
    pub(super) path: String,
    #[command(flatten)]
    pub(super) old: LegacyWatchArg,
}

/// The deprecated positional watch argument, as in `get path watch`.
#[derive(Debug, Args)]
pub(super) struct LegacyWatchArg {
    #[arg(hide = true)]
    pub(super) word: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Get {
    /// Also print the znode's Stat.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Set a watch.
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
    pub(super) old: LegacyWatchArg,
}

#[derive(Debug, Args)]
pub(super) struct Create {
    /// Create a sequential znode: append a unique counter to the name.
    #[arg(short, long, conflicts_with = "container")]
    pub(super) sequential: bool,
    /// Create an ephemeral znode, which is deleted when the session ends.
    #[arg(short, long, conflicts_with_all = ["container", "ttl"])]
    pub(super) ephemeral: bool,
    /// Create a container znode, which is deleted some time after its last child.
    #[arg(short, long, conflicts_with = "ttl")]
    pub(super) container: bool,
    /// Create a TTL znode, which is deleted once it has no children and is unchanged for MS
    /// milliseconds.
    #[arg(short, long, value_name = "MS", allow_negative_numbers = true)]
    pub(super) ttl: Option<i64>,
    /// Decode DATA from base64.
    #[arg(short, long)]
    pub(super) base64: bool,
    pub(super) path: String,
    #[arg(allow_negative_numbers = true)]
    pub(super) data: Option<String>,
    pub(super) acl: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Set {
    /// Print the znode's new Stat.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Fail unless the znode has this data version.
    #[arg(short, long, allow_negative_numbers = true, default_value_t = -1, hide_default_value = true)]
    pub(super) version: i32,
    /// Decode DATA from base64.
    #[arg(short, long)]
    pub(super) base64: bool,
    pub(super) path: String,
    #[arg(allow_negative_numbers = true)]
    pub(super) data: String,
}

#[derive(Debug, Args)]
pub(super) struct Stat {
    /// Set a watch.
    #[arg(short, long)]
    pub(super) watch: bool,
    pub(super) path: String,
    #[command(flatten)]
    pub(super) old: LegacyWatchArg,
}

#[derive(Debug, Args)]
pub(super) struct Delete {
    /// Fail unless the znode has this data version.
    #[arg(short, long, allow_negative_numbers = true, default_value_t = -1, hide_default_value = true)]
    pub(super) version: i32,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct DeleteAll {
    /// Number of znodes to delete per transaction.
    #[arg(short, long, value_name = "SIZE", default_value_t = 1000)]
    pub(super) batch: usize,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct GetAcl {
    /// Also print the znode's Stat.
    #[arg(short, long)]
    pub(super) stat: bool,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct SetAcl {
    /// Print the znode's new Stat.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Fail unless the znode has this ACL version.
    #[arg(short, long, allow_negative_numbers = true, default_value_t = -1, hide_default_value = true)]
    pub(super) version: i32,
    /// Also set the ACL on all descendants.
    #[arg(short = 'R', long, conflicts_with = "stat")]
    pub(super) recursive: bool,
    pub(super) path: String,
    pub(super) acl: String,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("limit").required(true).multiple(true).args(["count", "bytes", "count_hard", "bytes_hard"]))]
pub(super) struct SetQuota {
    /// Soft limit on the number of znodes: the server logs a warning above it.
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(i64).range(1..))]
    pub(super) count: Option<i64>,
    /// Soft limit on bytes: the server logs a warning above it.
    #[arg(short = 'b', long, value_name = "BYTES", value_parser = clap::value_parser!(i64).range(0..))]
    pub(super) bytes: Option<i64>,
    /// Hard limit on the number of znodes: the server rejects writes above it.
    #[arg(short = 'N', long, value_name = "COUNT", value_parser = clap::value_parser!(i64).range(1..))]
    pub(super) count_hard: Option<i64>,
    /// Hard limit on bytes: the server rejects writes above it.
    #[arg(short = 'B', long, value_name = "BYTES", value_parser = clap::value_parser!(i64).range(0..))]
    pub(super) bytes_hard: Option<i64>,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct DelQuota {
    /// Remove the soft limit on znodes.
    #[arg(short = 'n', long)]
    pub(super) count: bool,
    /// Remove the soft limit on bytes.
    #[arg(short = 'b', long)]
    pub(super) bytes: bool,
    /// Remove the hard limit on znodes.
    #[arg(short = 'N', long)]
    pub(super) count_hard: bool,
    /// Remove the hard limit on bytes.
    #[arg(short = 'B', long)]
    pub(super) bytes_hard: bool,
    pub(super) path: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum AddWatchMode {
    /// Watch the znode and its list of children.
    Persistent,
    /// Watch the znode and all its descendants.
    PersistentRecursive,
}

#[derive(Debug, Args)]
pub(super) struct AddWatch {
    /// The watch mode.
    #[arg(short, long, ignore_case = true, value_enum, default_value_t = AddWatchMode::PersistentRecursive)]
    pub(super) mode: AddWatchMode,
    pub(super) path: String,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("kind").args(["children", "data", "persistent", "recursive", "any"]))]
pub(super) struct RemoveWatches {
    /// Remove child watches (`ls -w`).
    #[arg(short, long)]
    pub(super) children: bool,
    /// Remove data watches (`get -w`, `stat -w`).
    #[arg(short, long)]
    pub(super) data: bool,
    /// Remove persistent watches (`addWatch -m PERSISTENT`).
    #[arg(short, long)]
    pub(super) persistent: bool,
    /// Remove persistent recursive watches (`addWatch`).
    #[arg(short, long)]
    pub(super) recursive: bool,
    /// Remove watches of all types.
    #[arg(short, long)]
    pub(super) any: bool,
    /// Remove the watches locally even if no server is reachable.
    #[arg(short, long)]
    pub(super) local: bool,
    pub(super) path: String,
}

#[derive(Debug, Args)]
pub(super) struct ConfigArgs {
    /// Print only the configuration version and the client addresses.
    #[arg(short, long)]
    pub(super) client: bool,
    /// Set a watch.
    #[arg(short, long)]
    pub(super) watch: bool,
    /// Also print the Stat of the configuration znode.
    #[arg(short, long)]
    pub(super) stat: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args(["file", "members", "add", "remove"]))]
pub(super) struct ReconfigArgs {
    /// Print the Stat of the new configuration.
    #[arg(short, long)]
    pub(super) stat: bool,
    /// Fail unless the configuration has this version (hexadecimal, as printed by `config`).
    #[arg(short, long, value_parser = parse_hex)]
    pub(super) version: Option<i64>,
    /// Read the new member list from this file.
    #[arg(long, conflicts_with_all = ["members", "add", "remove"])]
    pub(super) file: Option<std::path::PathBuf>,
    /// The new member list: comma-separated server.N=HOST:PORT:PORT[:ROLE];PORT entries.
    #[arg(long, conflicts_with_all = ["add", "remove"])]
    pub(super) members: Option<String>,
    /// Servers to add or to change, in the format of --members.
    #[arg(long)]
    pub(super) add: Option<String>,
    /// Comma-separated ids of the servers to remove.
    #[arg(long)]
    pub(super) remove: Option<String>,
}

fn parse_hex(text: &str) -> Result<i64, String> {
    i64::from_str_radix(text, 16).map_err(|_| "expected hexadecimal digits".to_owned())
}

/// Long options of `reconfig` that zkCli writes with one dash.
const SINGLE_DASH_OPTIONS: [&str; 4] = ["-file", "-members", "-add", "-remove"];

impl CommandLine {
    /// Parses the tokens of a command line.
    pub(super) fn from_tokens(tokens: &[String]) -> Result<Self, clap::Error> {
        let is_reconfig = tokens.first().is_some_and(|word| word == "reconfig");
        let words = tokens.iter().map(|word| {
            let name = word.split('=').next().unwrap_or_default();
            if is_reconfig && SINGLE_DASH_OPTIONS.contains(&name) {
                return format!("-{word}");
            }
            word.clone()
        });
        Self::try_parse_from(words)
    }
}

/// Returns true for the characters that separate words. As in zkCli, these are only ASCII's, so a
/// no-break space is part of a path or a value.
pub(super) fn is_blank(character: char) -> bool {
    matches!(character, ' ' | '\t'..='\r')
}

/// Splits a line at blanks. A token that starts with a quote extends to the matching quote.
pub(super) fn tokenize(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut rest) = (Vec::new(), line.trim_start_matches(is_blank));
    while let Some(first) = rest.chars().next() {
        let (word, after) = if matches!(first, '"' | '\'') {
            let inside = &rest[1..];
            let end = inside.find(first);
            let end = end.ok_or("unterminated quote")?;
            (&inside[..end], &inside[end + 1..])
        } else {
            rest.split_at(rest.find(is_blank).unwrap_or(rest.len()))
        };
        words.push(word.to_owned());
        rest = after.trim_start_matches(is_blank);
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_definitions_are_valid() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn tokenizes_lines() {
        for (line, expected) in [
            ("", &[][..]),
            ("  ls  /a ", &["ls", "/a"]),
            (
                "set /a \"two words\" 'x \" y'",
                &["set", "/a", "two words", "x \" y"],
            ),
            ("set /a it's", &["set", "/a", "it's"]),
            ("set /a ''", &["set", "/a", ""]),
            ("\tls\u{b}\u{c}/a\r", &["ls", "/a"]),
            ("deleteall /a\u{a0}", &["deleteall", "/a\u{a0}"]),
            (
                "set /a \u{3000}b\u{2028}c",
                &["set", "/a", "\u{3000}b\u{2028}c"],
            ),
        ] {
            assert_eq!(tokenize(line).unwrap(), expected, "{line}");
        }
        assert!(tokenize("set /a \"x").is_err());
    }

    #[test]
    fn accepts_options_in_any_position() {
        for line in [
            "set /a x -v 3 -s",
            "set -s -v 3 /a x",
            "set --stat --version=3 /a x",
            "set -sv3 /a x",
        ] {
            let ShellCommand::Set(set) = CommandLine::from_tokens(&tokenize(line).unwrap())
                .unwrap()
                .verb
            else {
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
            assert!(
                CommandLine::from_tokens(&tokenize(line).unwrap()).is_ok(),
                "{line}"
            );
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
            assert!(
                CommandLine::from_tokens(&tokenize(line).unwrap()).is_err(),
                "{line}"
            );
        }
    }
}
