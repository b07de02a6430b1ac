//! Old method and constant names of the types in `fault`.

use super::*;

#[doc(hidden)]
impl InterceptRules {
    forward!(fate => delivery_status_and_rule(
        &self, seen: &Observation
    ) -> (DeliveryStatus, Option<u32>));
}

#[doc(hidden)]
impl LinkChange {
    forward!(over => with_defaults(&self, other: &Self) -> Self);
    forward!(covers => sets_all_fields_of(&self, other: &Self) -> bool);
}

#[doc(hidden)]
impl LinkFaultSet {
    forward!(join => add_node(
        &self, net: &dyn Network, node: NodeId, profile: Option<&LinkProfile>
    ));
    forward!(leave => remove_node(&self, net: &dyn Network, node: NodeId) -> HealOutcome);
    pub fn draw<T>(&self, draw: impl FnOnce(&mut Prng) -> T) -> T {
        self.with_prng(draw)
    }
    forward!(put => inject(
        &self, net: &dyn Network, layer: FaultLayer
    ) -> (Vec<String>, Receiver<u64>));
    forward!(alter => modify(
        &self, net: &dyn Network, id: &str, alter: impl FnOnce(&mut FaultLayer)
    ) -> Option<Receiver<u64>>);
    forward!(has => contains(&self, id: &str) -> bool);
    pub fn heal_core(
        &self,
        net: &dyn Network,
        core: &[usize],
        is_selected: impl Fn(&str) -> bool,
    ) -> HealOutcome {
        self.heal_links_within_group(net, core, is_selected)
    }
    forward!(reset => remove_link_settings(
        &self, net: &dyn Network, links: &[crate::fault::links::partition::LinkEnds]
    ) -> HealOutcome);
}

#[doc(hidden)]
impl LinkProfile {
    forward!(change => link_settings(&self, from: usize, to: usize) -> LinkChange);
}

#[doc(hidden)]
impl PartitionStyle {
    forward!(gate => forward_state(self) -> ForwardState);
    forward!(done => past_tense(self) -> &'static str);
}

#[doc(hidden)]
impl PowerCutOptions {
    forward!(async cut => apply(
        &self, lab: &Ensemble, report: &mut ActionReport
    ) -> Result<(), LabError>);
}

#[doc(hidden)]
impl<'a> SelectorResolver<'a> {
    pub async fn of(lab: &'a Ensemble, words: &[String]) -> Self {
        Self::new(lab, words).await
    }
    forward!(nodes => slots_matching(&self, selector: &str) -> Result<Vec<usize>, LabError>);
}
