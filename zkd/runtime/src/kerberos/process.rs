//! Starts a Kerberos helper process with the environment that a JAAS section needs.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use zkd_config::{JaasRole, KerberosLogin, KerberosSettings, KerberosSource};

use super::frame::{self, HEADER_LEN, HelperResponse, NOTICE_ID};
use super::{hints, krb5_conf};

/// Variables with which an operator chooses the library's replay cache.
const REPLAY_CACHE_VARIABLES: [&str; 3] = ["KRB5RCACHENAME", "KRB5RCACHETYPE", "KRB5RCACHEDIR"];
/// Value of `KRB5CCNAME` for a helper that gets its own tickets and keeps them in memory.
pub(super) const PRIVATE_CACHE: &str = "MEMORY:zkd";
/// How long a command waits for a helper, and therefore for the KDC.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// The arguments and extra environment variables of a helper. It inherits all other variables.
#[derive(Debug)]
pub(super) struct HelperCommand {
    args: Vec<OsString>,
    variables: Vec<(&'static str, OsString)>,
    /// Files in memory, which the helper inherits and the variables refer to.
    files: Vec<File>,
}

impl HelperCommand {
    pub(super) fn new(
        settings: &KerberosSettings,
        login: &KerberosLogin,
        role: JaasRole,
    ) -> io::Result<Self> {
        let role_arg = match role {
            JaasRole::Accepts => "accept",
            JaasRole::LogsIn => "log-in",
        };
        let args = ["kerberos", role_arg, &settings.auth_to_local].into_iter();
        // As in Java, an acceptor with the principal `*` uses every key of its keytab.
        let args = args.chain(login.principal.as_deref().filter(|name| *name != "*"));
        let mut command = Self {
            args: args.map(OsString::from).collect(),
            variables: Vec::new(),
            files: Vec::new(),
        };
        command.set_configuration(settings, login)?;

        let file = |path: &Path| OsString::from_iter(["FILE:".as_ref(), path.as_os_str()]);
        let variables = &mut command.variables;
        match (&login.source, role) {
            (KerberosSource::KeyTab(path), JaasRole::Accepts) => {
                variables.extend(path.as_deref().map(|path| ("KRB5_KTNAME", file(path))));
            }
            (KerberosSource::KeyTab(path), JaasRole::LogsIn) => {
                // Default to the system's service keytab, not to the library's client keytab.
                let keytab = file(path.as_deref().unwrap_or(Path::new("/etc/krb5.keytab")));
                variables.extend(
                    ["KRB5_KTNAME", "KRB5_CLIENT_KTNAME"].map(|name| (name, keytab.clone())),
                );
                variables.push(("KRB5CCNAME", PRIVATE_CACHE.into()));
            }
            (KerberosSource::TicketCache(path), _) => {
                variables.extend(path.as_deref().map(|path| ("KRB5CCNAME", file(path))));
            }
            (KerberosSource::Nowhere, _) => {}
        }

        // Like Java, keep the replay cache in memory. The library's default needs `/var/tmp`.
        let is_set = |name| std::env::var_os(name).is_some();
        if role == JaasRole::Accepts && !REPLAY_CACHE_VARIABLES.into_iter().any(is_set) {
            let name = format!("file2:{}", command.add_file("")?);
            command.variables.push(("KRB5RCACHENAME", name.into()));
        }
        Ok(command)
    }

    /// Selects `krb5.conf`, and puts a file with overriding settings before it.
    fn set_configuration(
        &mut self,
        settings: &KerberosSettings,
        login: &KerberosLogin,
    ) -> io::Result<()> {
        let mut text = "[libdefaults]\n".to_owned();
        if matches!(login.source, KerberosSource::KeyTab(_)) {
            // Like Java, use this host's clock, as the accepting side does. Otherwise a renewal
            // would adopt the clock of a KDC that has the wrong time.
            text += "kdc_timesync = 0\n";
        }
        if let Some(realm) = &settings.default_realm {
            if realm.contains(char::is_whitespace)
                || (settings.kdcs.iter()).any(|hosts| hosts.contains(char::is_control))
            {
                let what = "java.security.krb5.realm or java.security.krb5.kdc contains whitespace";
                return Err(io::Error::other(what));
            }
            let kdcs = settings.kdcs.iter().flat_map(|hosts| hosts.split(':'));
            let kdcs: String = kdcs.map(|host| format!("kdc = {host}\n")).collect();
            text += &format!("default_realm = {realm}\n[realms]\n{realm} = {{\n{kdcs}}}\n");
        }

        let mut list = OsString::from(self.add_file(&text)?);
        let rest = settings.file.clone().map(OsString::from);
        let rest = rest.or_else(|| std::env::var_os("KRB5_CONFIG"));
        for path in std::env::split_paths(&rest.unwrap_or_else(|| "/etc/krb5.conf".into())) {
            let copy = krb5_conf::unindented_copy(&path, &mut |text| self.add_file(text))?;
            list.push(":");
            list.push(copy.map_or(path.into_os_string(), OsString::from));
        }
        self.variables.push(("KRB5_CONFIG", list));
        Ok(())
    }

    /// Creates a file in memory, and returns the path under which the helper can open it.
    fn add_file(&mut self, text: &str) -> io::Result<String> {
        let mut file = File::from(memfd_create("zkd-kerberos", MFdFlags::empty())?);
        file.write_all(text.as_bytes())?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        self.files.push(file);
        Ok(path)
    }

    /// Spawns the helper. It exits when the returned socket closes, which also covers a killed
    /// parent.
    pub(super) fn spawn(&self) -> io::Result<(UnixStream, Child)> {
        let (ours, theirs) = UnixStream::pair()?;
        // `/proc/self/exe` is the running executable, even if an upgrade has replaced the file.
        let child = Command::new("/proc/self/exe")
            .arg0("zkd")
            .args(&self.args)
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .spawn()?;
        Ok((ours, child))
    }
}

/// A helper process with blocking calls, for commands. Dropping it stops the process.
#[derive(Debug)]
pub(super) struct BlockingHelper {
    stream: UnixStream,
    child: Child,
}

impl BlockingHelper {
    pub(super) fn start(
        settings: &KerberosSettings,
        login: &KerberosLogin,
        role: JaasRole,
    ) -> Result<Self, String> {
        let spawned = HelperCommand::new(settings, login, role).and_then(|it| it.spawn());
        let (stream, child) = spawned
            .map_err(|error| format!("failed to start the Kerberos helper process: {error}"))?;
        Ok(Self { stream, child })
    }

    /// Passes `token` to an exchange of the helper, and returns the response.
    pub(super) fn step(&mut self, exchange: u64, token: &[u8]) -> Result<HelperResponse, String> {
        match self.round_trip(exchange, token) {
            Ok(HelperResponse::Failed(error)) => Err(hints::with_hint(&error)),
            Ok(response) => Ok(response),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(format!(
                "the KDC did not respond within {} s",
                COMMAND_TIMEOUT.as_secs()
            )),
            Err(error) => Err(format!("the Kerberos helper process failed: {error}")),
        }
    }

    fn round_trip(&mut self, exchange: u64, token: &[u8]) -> io::Result<HelperResponse> {
        self.stream.set_read_timeout(Some(COMMAND_TIMEOUT))?;
        self.stream
            .write_all(&frame::encode_request(exchange, token))?;
        loop {
            let mut head = [0; HEADER_LEN];
            self.stream.read_exact(&mut head)?;
            let (id, length) = frame::decode_header(head)?;
            let mut body = vec![0; length];
            self.stream.read_exact(&mut body)?;
            if id != NOTICE_ID {
                return HelperResponse::decode(&body);
            }
        }
    }
}

impl Drop for BlockingHelper {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use zkd_config::Config;

    use super::*;

    /// Keytabs are passed in the environment, and the arguments contain no secrets.
    #[test]
    fn each_section_has_its_own_keys() {
        const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required";
        let jaas = format!(
            "Server {{ {MODULE} useKeyTab=true keyTab=\"file:/s\" principal=\"zookeeper/a\"; }};\n\
             QuorumLearner {{ {MODULE} useKeyTab=true keyTab=\"/l\" principal=\"learner/a\"; }};\n\
             Cached {{ {MODULE} useTicketCache=true ticketCache=\"/c\"; }};"
        );
        let text = "dataDir=/d\njava.security.krb5.conf=/k\n";
        let (config, _) = Config::parse(text, "zoo.cfg").unwrap();
        let auth = config.with_jaas(&jaas, "jaas.conf").unwrap().0.auth;
        let command_line = |section, role| {
            let login = auth.jaas.kerberos(section).unwrap();
            let command = HelperCommand::new(&auth.kerberos, &login, role).unwrap();
            let variables = command
                .variables
                .iter()
                .filter(|it| it.0 != "KRB5RCACHENAME");
            let variables = variables.map(|(name, value)| format!("{name}={}", value.display()));
            let args = command.args.iter().map(|arg| arg.display().to_string());
            let overrides = format!("/proc/self/fd/{}:", command.files[0].as_raw_fd());
            args.chain(variables)
                .collect::<Vec<_>>()
                .join(" ")
                .replace(&overrides, "")
        };
        assert_eq!(
            command_line("Server", JaasRole::Accepts),
            "kerberos accept DEFAULT zookeeper/a KRB5_CONFIG=/k KRB5_KTNAME=FILE:/s"
        );
        assert_eq!(
            command_line("QuorumLearner", JaasRole::LogsIn),
            "kerberos log-in DEFAULT learner/a KRB5_CONFIG=/k KRB5_KTNAME=FILE:/l \
             KRB5_CLIENT_KTNAME=FILE:/l KRB5CCNAME=MEMORY:zkd"
        );
        assert_eq!(
            command_line("Cached", JaasRole::LogsIn),
            "kerberos log-in DEFAULT KRB5_CONFIG=/k KRB5CCNAME=FILE:/c"
        );
    }
}
