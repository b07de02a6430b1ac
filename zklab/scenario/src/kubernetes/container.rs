//! Finds out from inside a server's container what the StatefulSet does not declare.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use zklab_base::id::NodeId;

use super::target::ClusterTarget;
use super::{elements, text};

/// Prints one `KEY=VALUE` line for each process, tool, `tickTime` setting and data directory.
///
/// zkd and Apache ZooKeeper both create `version-2` in `dataDir` and in `dataLogDir`.
const INSPECT_SCRIPT: &str = r#"for comm in /proc/[0-9]*/comm; do
    read -r name <"$comm" && echo "process=$name"
done 2>/dev/null
command -v prlimit >/dev/null && echo tool=prlimit
echo "tickTime=$ZOO_TICK_TIME"
config=${ZOO_CONF_DIR:-${ZOOCFGDIR:-/conf}}/zoo.cfg
[ -r "$config" ] && while read -r line || [ -n "$line" ]; do
    case $line in tickTime*) echo "$line" ;; esac
done <"$config"
for top in /*; do
    case $top in /proc | /sys | /dev) continue ;; esac
    for dir in "$top"/version-2 "$top"/*/version-2 "$top"/*/*/version-2 "$top"/*/*/*/version-2; do
        [ -d "$dir" ] && cd "$dir" && echo "data=$(pwd -P)"
    done
done 2>/dev/null
true"#;

/// Returns the values that the output of [`INSPECT_SCRIPT`] has for `key`.
fn values<'a>(output: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = output.lines().filter_map(|line| line.split_once('='));
    pairs.filter_map(move |(name, value)| (name.trim() == key).then_some(value.trim()))
}

impl ClusterTarget {
    /// Determines the server program, its `tickTime`, and which process faults are possible.
    pub(super) async fn inspect_container(&mut self, spec: &Value, is_tick_given: bool) {
        let pod = self.pod_name(NodeId(1));
        let container = self.container_arg();
        let exec = ["exec", &pod, &container, "--", "sh", "-c", INSPECT_SCRIPT];
        let output = match self.kubectl.run(&exec).await {
            Ok(output) => output,
            Err(error) => {
                let obstacle = format!("no shell runs in the server's container: {error}");
                self.replace_obstacle.get_or_insert(obstacle);
                return;
            }
        };

        self.is_apache = values(&output, "process").any(|name| name == "java");
        if !values(&output, "tool").any(|name| name == "prlimit") {
            let obstacle = "the server's image has no prlimit".to_owned();
            self.kill_obstacle.get_or_insert(obstacle);
        }

        // zoo.cfg is printed last, and overrides the environment.
        let ticks = values(&output, "tickTime").filter_map(|ms| ms.parse::<u32>().ok());
        if let Some(ms) = ticks.last().filter(|ms| *ms > 0 && !is_tick_given) {
            self.layout.tick = Duration::from_millis(ms.into());
            self.is_tick_assumed = false;
        }

        let data_dirs: Vec<&str> = values(&output, "data").collect();
        if let Some(obstacle) = data_loss_risk(spec, &self.container, &data_dirs) {
            self.replace_obstacle.get_or_insert(obstacle);
        }
    }
}

/// Returns why deleting a pod could lose data, unless all data is on the pod's own claims.
/// A `hostPath` does not count, because the new pod may run on another host.
fn data_loss_risk(spec: &Value, container: &Value, data_dirs: &[&str]) -> Option<String> {
    if data_dirs.is_empty() {
        let reason =
            "the servers' data directories were not found, so deleting a pod could lose data";
        return Some(reason.to_owned());
    }
    let is_on_claim = |dir: &str| {
        let mounts = elements(&container["volumeMounts"]).iter();
        let above = mounts.filter(|mount| Path::new(dir).starts_with(text(&mount["mountPath"])));
        let innermost = above.max_by_key(|mount| text(&mount["mountPath"]).len());
        let mut claims = elements(&spec["volumeClaimTemplates"]).iter();
        innermost.is_some_and(|mount| claims.any(|one| one["metadata"]["name"] == mount["name"]))
    };
    let volatile = data_dirs.iter().find(|dir| !is_on_claim(dir))?;
    Some(format!(
        "{volatile} is not on a persistent volume claim, so deleting a pod would lose its data"
    ))
}
