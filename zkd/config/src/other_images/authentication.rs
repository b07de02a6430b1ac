//! Bitnami's variables with users and passwords, which replace a JAAS file.
//!
//! As in Bitnami's image, `ZOO_ENABLE_AUTH` does not reject anonymous sessions. It enables SASL, and
//! restricts the root of a new database to `ZOO_SERVER_USERS`.

use std::collections::BTreeMap;

use super::vendor::BITNAMI;
use super::{ImageVariables, entries, is_on, property};
use crate::{Config, ConfigError, ConfigWarning, Property, Secret};

pub(super) const CLIENT_SWITCH: &str = "ZOO_ENABLE_AUTH";
pub(super) const QUORUM_SWITCH: &str = "ZOO_ENABLE_QUORUM_AUTH";
pub(super) const SASL_PROVIDER: &str =
    "org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
pub(super) const JAAS_KEY: &str = "java.security.auth.login.config";
/// Takes the place of the JAAS file's path. No file is written, so passwords stay off the disk.
const GENERATED_JAAS: &str = "(the ZOO_ variables)";

/// The variables for one section of the JAAS file.
struct JaasSection {
    name: &'static str,
    switch: &'static str,
    users: &'static str,
    passwords: &'static str,
    /// True for lists of the accepted users, false for the one user who logs in.
    is_list: bool,
}

const CLIENT: JaasSection = JaasSection {
    name: "Client",
    switch: CLIENT_SWITCH,
    users: "ZOO_CLIENT_USER",
    passwords: "ZOO_CLIENT_PASSWORD",
    is_list: false,
};
const SERVER: JaasSection = JaasSection {
    name: "Server",
    switch: CLIENT_SWITCH,
    users: "ZOO_SERVER_USERS",
    passwords: "ZOO_SERVER_PASSWORDS",
    is_list: true,
};
/// The sections that a server reads.
const SECTIONS: [JaasSection; 3] = [
    SERVER,
    JaasSection {
        name: "QuorumLearner",
        switch: QUORUM_SWITCH,
        users: "ZOO_QUORUM_LEARNER_USER",
        passwords: "ZOO_QUORUM_LEARNER_PASSWORD",
        is_list: false,
    },
    JaasSection {
        name: "QuorumServer",
        switch: QUORUM_SWITCH,
        users: "ZOO_QUORUM_SERVER_USERS",
        passwords: "ZOO_QUORUM_SERVER_PASSWORDS",
        is_list: true,
    },
];

impl ImageVariables {
    /// Returns the user name and the password with which the image's own clients log in.
    #[must_use]
    pub fn client_login(&self) -> Option<(String, Secret)> {
        let user = self
            .get(CLIENT.users)
            .filter(|_| self.is_on(CLIENT.switch))?;
        Some((user.to_owned(), self.get(CLIENT.passwords)?.into()))
    }

    /// Returns true if one of Bitnami's switches enables authentication.
    #[must_use]
    pub fn requests_authentication(&self) -> bool {
        self.jaas_flag().is_some()
    }

    /// Returns true if `config` takes its users from the variables, and not from a JAAS file.
    #[must_use]
    pub fn is_source_of_users(&self, config: &Config) -> bool {
        config.auth.jaas_file.as_deref() == Some(GENERATED_JAAS.as_ref())
    }

    /// Adds the users and their passwords to `config`.
    ///
    /// # Errors
    /// Names each variable that is missing or invalid.
    pub fn add_users(
        &self,
        mut config: Config,
    ) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
        if self.is_on(CLIENT_SWITCH) {
            config.auth.root_users = self.users(&SERVER)?;
        }
        if !self.is_source_of_users(&config) {
            return Ok((config, Vec::new()));
        }

        let mut text = String::new();
        let mut values = BTreeMap::new();
        let mut problems = Vec::new();
        for section in SECTIONS.iter().filter(|section| self.is_on(section.switch)) {
            let options = self.options(section);
            let options = options.map_err(|error| problems.extend(error.problems));
            text += section.name;
            text += " { org.apache.zookeeper.server.auth.DigestLoginModule required";
            for (option, value) in options.unwrap_or_default() {
                // A reference to a property needs no escaping.
                text += &format!(" \"{option}\"=\"${{{}}}\"", values.len());
                values.insert(values.len().to_string(), value);
            }
            text += "; };\n";
        }

        match problems.is_empty() {
            true => config.with_expanded_jaas(&text, GENERATED_JAAS, &values),
            false => Err(ConfigError { problems }),
        }
    }

    /// Returns the flag that selects the users in the variables. A later flag overrides it.
    pub(super) fn jaas_flag(&self) -> Option<Property> {
        let section = SECTIONS.iter().find(|it| self.is_on(it.switch))?;
        Some(Property {
            is_jvm_flag: true,
            ..property(section.switch, JAAS_KEY, GENERATED_JAAS)
        })
    }

    /// Returns why the variable `name`, which holds users or passwords, has no effect.
    pub(super) fn reason_to_ignore_credential(
        &self,
        name: &str,
        config: &Config,
    ) -> Option<String> {
        let section = section_of(name)?;
        if !self.is_on(section.switch) {
            return Some(format!("set {}=yes to apply it", section.switch));
        }
        let is_used =
            section.name == CLIENT.name || name == SERVER.users || self.is_source_of_users(config);
        (!is_used).then(|| format!("the file in {JAAS_KEY} takes precedence"))
    }

    /// Returns a variable and a message if the user may wrongly believe that the server is closed
    /// to anonymous clients.
    ///
    /// # Errors
    /// If Bitnami's image would not start, and this image is its replacement.
    pub(super) fn check_anonymous_access(
        &self,
    ) -> Result<Option<(&'static str, &'static str)>, ConfigError> {
        if self.is_on(CLIENT_SWITCH) {
            let what = "ZOO_SERVER_USERS is not set, so zkd does not restrict the ACL of /";
            let has_users = !self.values(&SERVER, SERVER.users).is_empty();
            return Ok((!has_users).then_some((CLIENT_SWITCH, what)));
        }
        // Newer versions of Bitnami's image use the second name.
        let names = ["ALLOW_ANONYMOUS_LOGIN", "ALLOW_EMPTY_PASSWORD"];
        let mut values = names.iter().filter_map(|name| self.get(name));
        let what = "without ZOO_ENABLE_AUTH=yes, anonymous clients can write; set that variable, or \
                    confirm with ALLOW_ANONYMOUS_LOGIN=yes";
        if values.any(is_on) {
            Ok(None)
        } else if self.is_target_of(&BITNAMI) {
            Err(ConfigError::without_line_number(names[0], what.to_owned()))
        } else {
            Ok(self.get(names[0]).map(|_| (names[0], what)))
        }
    }

    /// Returns the options of a section's login module, with their values.
    fn options(&self, section: &JaasSection) -> Result<Vec<(String, String)>, ConfigError> {
        let (users, passwords) = (
            self.users(section)?,
            self.values(section, section.passwords),
        );
        if users.is_empty() || users.len() != passwords.len() {
            let what = format!(
                "expected a user in {}, and one password for each user in {}; found {} and {}",
                section.users,
                section.passwords,
                users.len(),
                passwords.len()
            );
            return Err(ConfigError::without_line_number(section.switch, what));
        }
        let pairs = users.into_iter().zip(passwords);
        let options = pairs.flat_map(|(user, password)| match section.is_list {
            true => vec![(format!("user_{user}"), password)],
            false => vec![("username".into(), user), ("password".into(), password)],
        });
        Ok(options.collect())
    }

    /// Returns a section's users, whose names must be valid in a JAAS option and in an ACL.
    fn users(&self, section: &JaasSection) -> Result<Vec<String>, ConfigError> {
        let users = self.values(section, section.users);
        if users.iter().all(|user| is_valid_user(user)) {
            return Ok(users);
        }
        let what =
            "invalid user name: expected NAME[/HOST][@REALM], without quotes and backslashes";
        Err(ConfigError::without_line_number(
            section.users,
            what.to_owned(),
        ))
    }

    fn values(&self, section: &JaasSection, variable: &str) -> Vec<String> {
        let separators: &[char] = match section.is_list {
            true => &[';', ',', ' ', '\t', '\n'],
            false => &[],
        };
        Vec::from_iter(entries(self.get(variable), separators).map(str::to_owned))
    }
}

/// Returns true if the variable `name` holds users or passwords.
pub(super) fn is_credential(name: &str) -> bool {
    section_of(name).is_some()
}

fn is_valid_user(user: &str) -> bool {
    let (name, realm) = user.split_once('@').unwrap_or((user, ""));
    let (name, host) = name.split_once('/').unwrap_or((name, ""));
    let is_reserved = |c: char| c.is_control() || "/@\"\\".contains(c);
    ![name, host, realm].concat().contains(is_reserved)
}

fn section_of(name: &str) -> Option<JaasSection> {
    let mut sections = SECTIONS.into_iter().chain([CLIENT]);
    sections.find(|it| it.users == name || it.passwords == name)
}
