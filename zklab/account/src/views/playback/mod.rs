//! Divides each election into the frames that the report's player draws.
//!
//! Invariant: a frame shows the recorded state at its time, and only recorded messages. Events are
//! never reordered. The lab records when a message arrives, and not when it was sent.
//!
//! `state` follows the servers through the events, this module groups their actions into steps,
//! `narration` puts a step into words, and `frame` holds what is drawn.

mod frame;
mod narration;
mod scene;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::Serialize;
use zklab_base::event::election::ElectionRecord;
use zklab_base::event::{HexZxid, LabEvent, LabEventKind};

use self::frame::{Frame, Phase};
use self::scene::{Scene, Step};
use self::state::{SceneState, Topic};
use super::elections::Election;

/// The frames of one election, rejoin or vote without a result.
#[derive(Debug, Serialize)]
pub struct Playback {
    /// The zxids of all frames in ascending order. The drawn length of a log is its rank here.
    zxids: BTreeSet<HexZxid>,
    /// Why no message is drawn, if none was recorded.
    gap: Option<String>,
    frames: Vec<Frame>,
}

/// Returns the playback of each of `elections`, in the same order.
pub fn playbacks(
    events: &[LabEvent],
    elections: &[Election],
    records: &[ElectionRecord],
) -> Vec<Playback> {
    let events = in_causal_order(events);
    let scenes = elections
        .iter()
        .map(|election| Scene::of(election, elections, records, &events));
    let mut scenes = Vec::from_iter(scenes.enumerate());
    scenes.sort_by_key(|(_, scene)| scene.from_us);

    let mut state = SceneState::new(&events, records);
    let mut rest = events.as_slice();
    let mut all = Vec::new();
    for (index, scene) in scenes {
        let (before, later) =
            rest.split_at(rest.partition_point(|event| event.t_us < scene.from_us));
        for event in before {
            state.apply(event);
        }
        rest = later;

        let during = &later[..later.partition_point(|event| event.t_us <= scene.to_us)];
        let steps = steps(&scene, state.at_start_of_scene(), during);
        all.push((index, Playback::of(&scene, &steps, records)));
    }

    all.sort_by_key(|(index, _)| *index);
    all.into_iter().map(|(_, playback)| playback).collect()
}

/// Returns the events in the order of their causes.
fn in_causal_order(events: &[LabEvent]) -> Vec<LabEvent> {
    let mut ordered = events.to_vec();
    // A decision that was inferred from a packet has that packet's time, but came before it.
    for index in 1..ordered.len() {
        let (packet, next) = (&ordered[index - 1], &ordered[index]);
        if packet.t_us == next.t_us
            && matches!(packet.kind, LabEventKind::WireMessage(_))
            && matches!(next.kind, LabEventKind::ElectionEnded { .. })
        {
            ordered.swap(index - 1, index);
        }
    }
    ordered
}

/// Groups events into steps. An action extends the last step if it has the same topic. A routine
/// topic gets only one step; when a slower server repeats it, the next step shows the effect.
fn steps<'e>(
    scene: &Scene<'_>,
    mut state: SceneState<'e>,
    events: &'e [LabEvent],
) -> Vec<Step<'e>> {
    let new_step = |topic, t_us, state: &SceneState<'e>| Step {
        topic,
        actions: Vec::new(),
        messages: Vec::new(),
        t_us,
        state: state.clone(),
    };

    let mut step = new_step(Topic::Before, scene.from_us, &state);
    let mut steps = Vec::<Step<'_>>::new();
    let mut messages = Vec::new();
    for event in events {
        if let LabEventKind::WireMessage(message) = &event.kind
            && (scene.is_about(message.from) || scene.is_about(message.to))
            && state.is_running(message.to)
            && !state.is_paused(message.to)
        {
            messages.push((event.t_us, message));
        }

        let action = state.apply(event);
        let Some(action) = action.filter(|action| action.actor.is_none_or(|id| scene.is_about(id)))
        else {
            continue;
        };

        if action.topic != step.topic {
            if action.is_routine && steps.iter().any(|earlier| earlier.topic == action.topic) {
                continue;
            }
            let next = new_step(action.topic.clone(), event.t_us, &state);
            steps.push(std::mem::replace(&mut step, next));
        }
        step.actions.push(action);
        step.messages.append(&mut messages);
        (step.t_us, step.state) = (event.t_us, state.clone());
    }

    let result = Step {
        messages,
        ..new_step(Topic::Result, scene.to_us, &state)
    };
    steps.extend([step, result]);
    steps
}

impl Playback {
    fn of(scene: &Scene<'_>, steps: &[Step<'_>], records: &[ElectionRecord]) -> Self {
        let members = steps.iter().flat_map(|step| step.state.members());
        let ring = BTreeSet::from_iter(members.map(|(id, _)| id));
        let mut frames = Vec::<Frame>::new();
        let mut shown = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let phase = Phase::of(&step.topic).or(frames.last().and_then(|last| last.phase));
            let mut frame = Frame::of(scene, step, &steps[..index], phase, &ring);
            let previous = std::mem::replace(&mut shown, frame.servers.clone());
            frame.servers.retain(|card| !previous.contains(card));
            frame.show_ms = frame.reading_time_ms(&frames);
            frames.push(frame);
        }

        let cards = frames.iter().flat_map(|frame| &frame.servers);
        let hidden_by = records.iter().find_map(|record| record.hidden_by.as_ref());
        let gap = match hidden_by {
            _ if steps.iter().any(|step| !step.messages.is_empty()) => None,
            Some(why) => Some(format!("No messages were recorded, because {why}.")),
            None => Some("No messages were recorded.".to_owned()),
        };

        Self {
            zxids: cards
                .flat_map(|card| &card.log)
                .map(|part| part.1)
                .collect(),
            gap,
            frames,
        }
    }
}
