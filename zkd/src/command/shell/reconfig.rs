//! The `config` and `reconfig` commands. The chroot does not apply to `/zookeeper/config`.

use zkd::jute::Record;
use zkd::path::CONFIG;
use zkd::record::opcode::OpCode;
use zkd::record::proto::{DataResponse, ReconfigRequest};
use zkd_config::{Membership, bracket_host};

use super::error::ShellError;
use super::grammar::{ConfigArgs, ReconfigArgs};
use super::output::Output;
use super::requests::TypedRequests;
use super::znodes::ShellResult;

pub(super) fn show(
    requests: TypedRequests<'_>,
    out: &mut Output,
    args: &ConfigArgs,
) -> ShellResult {
    let answer = requests.get(CONFIG, args.watch)?;
    let text = answer.data.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    if args.client {
        out.write_escaped_line(&client_config(&text)?)?;
    } else {
        out.write_znode_data(text.as_bytes())?;
    }
    if args.stat {
        out.stat(&answer.stat)?;
    }
    Ok(())
}

/// Formats the configuration version and the client addresses, for `config -c`.
fn client_config(text: &str) -> Result<String, ShellError> {
    let members = Membership::parse_text(text);
    let members = members.map_err(|error| ShellError::new(error.to_string()))?;
    let clients = members.servers.values().filter_map(|server| {
        let (host, port) = server.client.as_ref()?;
        Some(format!("{}:{port}", bracket_host(host)))
    });
    let clients: Vec<String> = clients.collect();
    Ok(format!("{:x} {}", members.version, clients.join(",")))
}

pub(super) fn change(
    requests: TypedRequests<'_>,
    out: &mut Output,
    args: &ReconfigArgs,
) -> ShellResult {
    // Convert to lower case as zkCli does, so that `PARTICIPANT` is a valid role.
    let lower = |text: &Option<String>| text.as_ref().map(|text| text.to_lowercase());
    let mut new_members = lower(&args.members);
    if let Some(file) = &args.file {
        let name = file.display().to_string();
        let text = zkd_runtime::config_files::read_text(file.as_ref());
        let text =
            text.map_err(|error| ShellError::usage(format!("{name}: failed to read: {error}")))?;
        let members = Membership::parse_file(&text, &name);
        let members = members.map_err(|error| ShellError::usage(error.to_string()))?;
        new_members = Some(members.member_lines().trim_end().replace('\n', ","));
    }

    let request = ReconfigRequest {
        joining: lower(&args.add),
        leaving: lower(&args.remove),
        new_members,
        config_id: args.version.unwrap_or(-1),
    };
    let response = requests.send(OpCode::Reconfig, "", None, &|out| request.encode(out))?;
    let response: DataResponse = response.read()?;

    out.write_unescaped("Committed new configuration:\n")?;
    out.write_znode_data(&response.data.unwrap_or_default())?;
    if args.stat {
        out.stat(&response.stat)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_version_and_client_addresses() {
        let text = "server.1=a:1:2:participant;0.0.0.0:2181\nserver.2=b:1:2:observer\nserver.3=c:1:2:participant;[1:2:3:4:5:6:7:8]:5\n\
                    version=1f";
        assert_eq!(
            client_config(text).unwrap(),
            "1f 0.0.0.0:2181,[1:2:3:4:5:6:7:8]:5"
        );
    }
}
