//! Checks that a link fault reaches the traffic of the applications that it names.
//!
//! With namespaces, the links are an application's only way out. On the proxy network, all programs
//! share the host's network, so two of them can connect to each other without crossing a link.

use zklab_base::error::LabError;
use zklab_net::links::matrix::HOST_CLIENTS_ENDPOINT;

use super::partition::LinkEnds;
use super::selector::link_names;
use crate::cluster::Ensemble;
use crate::cluster::target::Target;

/// The remedy for every limit of the proxy in this file.
const USE_NAMESPACES: &str = "`--net packet` gives each application its own network";

/// What a link fault may miss.
#[derive(Debug, Default)]
pub(crate) struct FaultCoverage {
    /// Explanation for the user, if the applications can bypass one of the links.
    pub(crate) note: Option<String>,
    /// Whether the fault has only such links, and no connection has used one of them so far.
    pub(crate) has_only_unused_links: bool,
}

fn is_app(slot: usize) -> bool {
    matches!(Target::from_slot(slot), Target::App(_))
}

/// Returns what a fault on these links may miss.
///
/// # Errors
/// Fails if the traffic of one of the links is known to bypass it.
pub(crate) fn check_coverage(
    lab: &Ensemble,
    links: &[LinkEnds],
) -> Result<FaultCoverage, LabError> {
    let Some((programs, emulator)) = lab.net.programs().zip(lab.net.links()) else {
        return Ok(FaultCoverage::default());
    };

    let is_to_host = |(from, to): &LinkEnds| *from.min(to) == HOST_CLIENTS_ENDPOINT;
    if let Some(link) = links.iter().copied().find(is_to_host) {
        return Err(LabError::environment(format!(
            "the proxy network cannot affect {}, because programs outside the lab connect to an \
             application directly; {USE_NAMESPACES}",
            link_names(lab, &[link]).concat()
        )));
    }

    let is_between_apps = |(from, to): &LinkEnds| is_app(*from) && is_app(*to);
    if !links.iter().any(is_between_apps) {
        return Ok(FaultCoverage::default());
    }
    for connection in programs.direct_connections() {
        let link = connection.endpoints.into();
        if is_between_apps(&link) && links.contains(&link) {
            let [one, other] = connection.endpoints.map(|slot| lab.slot_name(slot));
            let [from, to] = connection.addresses;
            return Err(LabError::environment(format!(
                "the proxy network cannot affect the direct connection between {one} ({from}) and \
                 {other} ({to}); {USE_NAMESPACES}"
            ))
            .hint(
                "the proxy carries the connections that a dynamically linked program opens to \
                 $ZKLAB_ADDR_NAME",
            ));
        }
    }

    let is_unused =
        |link: &LinkEnds| is_between_apps(link) && emulator.traffic(link.0, link.1).is_empty();
    let has_only_unused_links = links.iter().all(is_unused);
    let so_far = if has_only_unused_links {
        ", and has seen none on these links"
    } else {
        ""
    };
    Ok(FaultCoverage {
        note: Some(format!(
            "between applications, the proxy network affects only TCP connections to \
             $ZKLAB_ADDR_NAME{so_far}; {USE_NAMESPACES}"
        )),
        has_only_unused_links,
    })
}

/// Describes the links between the `isolated` applications and the others that are not in `cut`.
pub(crate) fn describe_remaining_links(
    lab: &Ensemble,
    isolated: &[usize],
    cut: &[LinkEnds],
) -> Option<String> {
    isolated.iter().find_map(|&app| {
        let others = lab.apps.iter().map(|other| other.place);
        let peers = others.filter(|other| {
            is_app(app) && !isolated.contains(other) && !cut.contains(&(app, *other))
        });
        let peers = Vec::from_iter(peers.map(|peer| lab.slot_name(peer)));
        let name = lab.slot_name(app);
        (!peers.is_empty()).then(|| {
            format!(
                "the links to the other applications ({}) stay up; `--clients include` cuts them \
                 too, and `cut {name}:apps` cuts only them",
                peers.join(", ")
            )
        })
    })
}
