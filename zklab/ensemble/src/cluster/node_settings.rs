//! The settings of each node, and the files that follow from them.
//!
//! A node starts with the lab's settings. A restart can change them, and so can the user by editing
//! the node's `zoo.cfg`.

use std::collections::BTreeMap;
use std::fs;
use std::sync::MutexGuard;

use zklab_base::error::{ErrorContext, LabError};
use zklab_base::id::NodeId;

use super::Ensemble;
use crate::node::{NodeSpec, SettingChanges, Settings, config, credentials};

/// The settings of a node whose `zoo.cfg` has been written.
#[derive(Debug)]
pub(super) struct NodeSettings {
    settings: Settings,
    /// The text of `zoo.cfg` that `settings` stands for.
    zoo_cfg: String,
}

impl Ensemble {
    /// Returns the settings with which the node starts next.
    pub(crate) fn settings_of(&self, id: NodeId) -> Settings {
        let nodes = self.node_settings();
        let own = nodes.get(&id).map(|node| &node.settings);
        own.unwrap_or(&self.spec.settings).clone()
    }

    /// Returns true if the settings of any node satisfy `predicate`.
    pub(crate) fn any_node_has(&self, predicate: impl Fn(&Settings) -> bool) -> bool {
        let nodes = self.node_settings();
        match nodes.is_empty() {
            true => predicate(&self.spec.settings),
            false => nodes.values().any(|node| predicate(&node.settings)),
        }
    }

    /// Returns true unless a setting keeps a leader from accepting clients.
    pub(crate) fn has_serving_leader(&self) -> bool {
        !self.any_node_has(|settings| !settings.has_serving_leader())
    }

    /// Returns true if any server encrypts its messages to the others.
    pub(crate) fn has_quorum_tls(&self) -> bool {
        self.any_node_has(Settings::has_quorum_tls)
    }

    /// Changes the settings with which the node starts next.
    ///
    /// # Errors
    /// Fails if its `zoo.cfg` cannot be written.
    pub(crate) fn change_settings(
        &self,
        id: NodeId,
        changes: &SettingChanges,
    ) -> Result<(), LabError> {
        if changes.is_empty() {
            return Ok(());
        }

        let node = self.node(id);
        let mut settings = self.edited_settings(&node);
        changes.apply(&mut settings);
        self.write_zoo_cfg(&node, settings)
    }

    /// Writes the current member list to every `zoo.cfg`. A dynamic configuration that a server has
    /// saved takes precedence over it. A new node gets the settings of the first one.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub(crate) fn write_zoo_cfgs(&self) -> Result<(), LabError> {
        let nodes = self.nodes();
        let is_known = |node: &&NodeSpec| self.node_settings().contains_key(&node.id);
        let model = nodes.iter().find(is_known);

        for node in nodes.iter() {
            let source = Some(node).filter(is_known).or(model).unwrap_or(node);
            self.write_zoo_cfg(node, self.edited_settings(source))?;
        }
        Ok(())
    }

    /// Stores the credentials that the nodes' current settings require of the lab's clients.
    pub(super) fn store_credentials(&self) -> Result<(), LabError> {
        let settings = Vec::from_iter(self.ids().into_iter().map(|id| self.settings_of(id)));
        let credentials = credentials::for_nodes(&settings, &self.spec.super_user)?;
        let stored = self.spec.login.store(&credentials);
        stored.doing(|| "cannot store the credentials of the lab's clients".to_owned())
    }

    /// Returns the variable that gives the user's programs the lab's super user, if its password is
    /// not the public one.
    pub(crate) fn super_user_variable(&self) -> Option<(String, String)> {
        let is_needed =
            self.spec.has_imported_data && self.any_node_has(Settings::allows_lab_super_user);
        is_needed.then(|| ("ZKLAB_SUPER_USER".to_owned(), self.spec.super_user.clone()))
    }

    /// Adopts the user's edits of the node's `zoo.cfg`, and returns its settings.
    pub(crate) fn edited_settings(&self, node: &NodeSpec) -> Settings {
        // If the file is unreadable, the server reports that.
        if let Some(own) = self.node_settings().get_mut(&node.id)
            && let Ok(found) = fs::read_to_string(node.config_file())
        {
            SettingChanges::between(&own.zoo_cfg, &found).apply(&mut own.settings);
            own.zoo_cfg = found;
        }
        self.settings_of(node.id)
    }

    /// Returns true if the lab writes this key to the node's `zoo.cfg` even without a setting.
    pub(crate) fn is_set_by_lab(&self, id: NodeId, key: &str) -> bool {
        let common = config::CommonConfig {
            nodes: &self.nodes(),
            tick_ms: self.spec.tick_ms,
            net: &*self.net,
            super_user: &self.spec.super_user,
            settings: &Settings::default(),
            is_dynamic: false,
        };
        let zoo_cfg = config::zoo_cfg(&self.node(id), common);
        (zoo_cfg.lines()).any(|line| line.split('=').next() == Some(key))
    }

    fn write_zoo_cfg(&self, node: &NodeSpec, settings: Settings) -> Result<(), LabError> {
        let common = config::CommonConfig {
            nodes: &self.nodes(),
            tick_ms: self.spec.tick_ms,
            net: &*self.net,
            super_user: &self.spec.super_user,
            settings: &settings,
            is_dynamic: self.allows_reconfig(&settings),
        };
        config::write(node, common)?;

        let file = node.config_file();
        let zoo_cfg =
            fs::read_to_string(&file).doing(|| format!("cannot read {}", file.display()))?;
        (self.node_settings()).insert(node.id, NodeSettings { settings, zoo_cfg });
        Ok(())
    }

    pub(super) fn node_settings(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeSettings>> {
        self.node_settings
            .lock()
            .expect("the node settings mutex is not poisoned")
    }
}
