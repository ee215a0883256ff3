//! The steps of a job, as a graph and as a table.
//!
//! The graph is an arc diagram: inputs and steps are drawn in one row, in the order in which they run, so no edge
//! crosses a box. Each edge is labelled with the number of bytes that it carries.

use std::collections::BTreeSet;

use gristmill_proto::v1 as api;
use maud::{Html, html};

use crate::trace::names::Caption;
use crate::trace::records::step_results;
use crate::ui::{duration, size};

/// Width of a box in pixels. `HEIGHT` is its height, and `PITCH` the distance between the left edges of adjacent boxes.
const WIDTH: usize = 120;
const HEIGHT: usize = 40;
const PITCH: usize = 210;
/// Vertical distance between successive arc heights, in pixels.
const RISE: usize = 22;
/// Pixels added to the drawing's width and height, so that the outlines of the boxes are not cut off.
const OUTLINE_ROOM: usize = 2;
/// Corner radius of a step's box, in pixels.
const STEP_RADIUS: usize = 6;
/// Distance from the middle of a box down to the baseline of its name, in pixels.
const NAME_DROP: usize = 5;
/// Distance from an edge up to the baseline of its label, in pixels.
const LABEL_LIFT: usize = 6;
/// Number of characters of a name that fit in a box.
const NAME_CHARS: usize = 12;

/// An input of the job, or a step.
struct Node<'n> {
    name: &'n str,
    step: Option<&'n api::StepStatus>,
}

struct Edge {
    from: usize,
    to: usize,
    bytes: Option<u64>,
}

/// Builds the nodes and edges. Each input is placed before the first step that reads it.
fn graph(steps: &[api::StepStatus]) -> (Vec<Node<'_>>, Vec<Edge>) {
    let mut nodes = Vec::<Node<'_>>::new();
    let mut edges = Vec::new();
    for step in steps {
        let mut sources = Vec::new();
        for api::StepSource { name, bytes } in &step.sources {
            let from = match nodes.iter().position(|node| node.name == name) {
                Some(index) => index,
                None => {
                    nodes.push(Node { name, step: None });
                    nodes.len() - 1
                }
            };
            sources.push((from, *bytes));
        }

        for (from, bytes) in sources {
            edges.push(Edge { from, to: nodes.len(), bytes });
        }
        nodes.push(Node { name: &step.name, step: Some(step) });
    }
    (nodes, edges)
}

/// The state of a step, as a CSS class name.
fn state(job: &api::JobStatus, step: &api::StepStatus) -> &'static str {
    let current = job.steps.iter().find(|step| !step.done);
    let is_current = current.is_some_and(|current| current.name == step.name);
    match job.state() {
        _ if step.done => "done",
        api::JobState::Failed if is_current => "failed",
        api::JobState::Cancelled if is_current => "cancelled",
        api::JobState::Failed | api::JobState::Cancelled => "skipped",
        state if is_current && state != api::JobState::Queued => "running",
        _ => "waiting",
    }
}

/// With `has_links`, each step links to the page of its latest pass.
pub(super) fn steps(job: &api::JobStatus, caption: &Caption, has_links: bool) -> Html {
    html! {
        @if !job.steps.is_empty() {
            h2 { "Steps" }
            div.scrolls { (draw_graph(job)) }
            div.scrolls {
                table {
                    thead {
                        tr {
                            th { "Step" }
                            th { "State" }
                            th { "Does" }
                            th { "Result" }
                            th { "Time" }
                            th {}
                        }
                    }
                    tbody {
                        @for (index, (step, result)) in job.steps.iter().zip(step_results(job)).enumerate() {
                            @let state = state(job, step);
                            tr {
                                th scope="row" { (step.name) }
                                td {
                                    span class=(format!("badge {state}")) { (state) }
                                }
                                td.text {
                                    (caption.steps.get(index).unwrap_or(&step.description))
                                    @if !step.note.is_empty() {
                                        small { (step.note) }
                                    }
                                }
                                td { (result) }
                                td {
                                    @if step.duration_ms > 0 {
                                        (duration(step.duration_ms))
                                    }
                                }
                                td.buttons {
                                    @if has_links && !step.job.is_empty() {
                                        a href=(format!("/ui/jobs/{}", step.job)) { "Tasks" }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn draw_graph(job: &api::JobStatus) -> Html {
    let (nodes, edges) = graph(&job.steps);
    // Give each distinct arc length its own height, so that longer arcs pass over shorter ones.
    let spans: BTreeSet<_> = edges.iter().map(|edge| edge.to - edge.from).filter(|span| *span > 1).collect();
    let top = (spans.len() + 1) * RISE;
    let width = nodes.len() * PITCH - (PITCH - WIDTH) + OUTLINE_ROOM;
    let height = top + HEIGHT + OUTLINE_ROOM;
    html! {
        svg.graph width=(width) height=(height) viewBox=(format!("-1 0 {width} {height}")) role="img"
            aria-label="Graph of the steps; the table below has the same information" {
            marker #arrow viewBox="0 0 8 8" refX="8" refY="4" markerWidth="7" markerHeight="7" orient="auto" {
                path d="M0 0L8 4L0 8Z" {}
            }
            @for edge in &edges {
                @let span = edge.to - edge.from;
                @let level = spans.range(..=span).count();
                (arrow(edge, top, level * RISE))
            }
            @for (column, Node { name, step }) in nodes.iter().enumerate() {
                @let class = step.map_or("input", |step| state(job, step));
                @let left = column * PITCH;
                @let radius = if step.is_some() { STEP_RADIUS } else { HEIGHT / 2 };
                g class=(class) {
                    title { (name) }
                    rect x=(left) y=(top) width=(WIDTH) height=(HEIGHT) rx=(radius) {}
                    text x=(left + WIDTH / 2) y=(top + HEIGHT / 2 + NAME_DROP) { (shortened(name)) }
                }
            }
        }
    }
}

/// Draws an edge between two boxes whose top is at `top`. It is straight if `rise` is 0, and otherwise an arc of height
/// `rise`.
fn arrow(edge: &Edge, top: usize, rise: usize) -> Html {
    let Edge { from, to, bytes } = edge;
    let left = from * PITCH + WIDTH;
    let right = to * PITCH;
    let (path, y) = match rise {
        0 => {
            let y = top + HEIGHT / 2;
            (format!("M{left} {y}H{right}"), y)
        }
        _ => {
            let start = left - WIDTH / 4;
            let end = right + WIDTH / 4;
            let y = top - rise;
            (format!("M{start} {top}Q{start} {y} {left} {y}H{right}Q{end} {y} {end} {top}"), y)
        }
    };

    html! {
        path.edge d=(path) marker-end="url(#arrow)" {}
        @if let Some(bytes) = bytes {
            text.bytes x=((left + right) / 2) y=(y - LABEL_LIFT) { (size(*bytes)) }
        }
    }
}

fn shortened(name: &str) -> String {
    match name.chars().nth(NAME_CHARS) {
        Some(_) => name.chars().take(NAME_CHARS - 1).chain(['…']).collect(),
        None => name.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_stand_before_their_first_reader_and_edges_have_their_bytes() {
        let step = |name: &str, done, sources: &[(&str, Option<u64>)]| api::StepStatus {
            name: name.into(),
            done,
            sources: sources
                .iter()
                .map(|(name, bytes)| api::StepSource { name: (*name).into(), bytes: *bytes })
                .collect(),
            ..Default::default()
        };
        let all = vec![
            step("links", true, &[("edges", Some(7))]),
            step("ranks", false, &[("links", Some(9)), ("seeds", None)]),
            step("shown", false, &[("ranks", None), ("edges", Some(7))]),
        ];
        let (nodes, edges) = graph(&all);
        assert_eq!(Vec::from_iter(nodes.iter().map(|node| node.name)), ["edges", "links", "seeds", "ranks", "shown"]);
        let edges = Vec::from_iter(edges.iter().map(|edge| (edge.from, edge.to, edge.bytes)));
        assert_eq!(edges, [(0, 1, Some(7)), (1, 3, Some(9)), (2, 3, None), (3, 4, None), (0, 4, Some(7))]);
        let job = api::JobStatus { state: api::JobState::Failed.into(), steps: all, ..Default::default() };
        assert_eq!(Vec::from_iter(job.steps.iter().map(|step| state(&job, step))), ["done", "failed", "skipped"]);
        let has_links = false;
        assert_eq!(
            steps(&job, &Caption::default(), has_links).into_string().matches(&format!(">{}</text>", size(7))).count(),
            2
        );
    }
}
