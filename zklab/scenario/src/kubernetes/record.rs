//! Describes the cluster in the record of a case.

use std::path::Path;

use zklab_ensemble::fault::amount::Unit;

use super::target::ClusterTarget;
use super::text;
use crate::artifacts::record::{KUBERNETES_NETWORK, RunRecord};
use crate::plan::Plan;
use crate::program::shell::{shell_join, shell_path};
use crate::spec::builtin;

impl ClusterTarget {
    /// Enters the cluster as the environment of a case, whose run directory is `folder`.
    pub(crate) fn label_record(
        &self,
        plan: &Plan,
        server: &str,
        folder: &Path,
        record: &mut RunRecord,
    ) {
        let image = text(&self.container["image"]);
        let is_available = Path::new(&plan.file).exists() || builtin::by_name(&plan.file).is_some();
        let file = match is_available {
            true => shell_path(&plan.file),
            false => shell_path(folder.join("scenario.toml")),
        };
        let options = [
            format!("--kubernetes={}", self.name()),
            format!("--context={}", self.kubectl.context),
            format!("--job-image={}", self.job_image),
            format!("--tick={}", Unit::Time.render(plan.lab.tick_us)),
            format!("--client-port={}", self.client_port),
        ];
        let options = shell_join(&options.map(Into::into));
        record.repro = format!("zklab run {file} --seed {} {options}", plan.seed);
        record.shrink.clear();

        record.net = KUBERNETES_NETWORK.to_owned();
        record.server = format!("{server} ({image})");
        let pods = self
            .nodes()
            .map(|node| (node, format!("pod {}", self.pod_name(node))));
        record.servers = pods.collect();
        let cluster = format!("{} in context {}", self.name(), self.kubectl.context);
        record.versions.insert("StatefulSet".to_owned(), cluster);
        record
            .versions
            .insert("Job".to_owned(), self.job_image.clone());
    }
}
