//! Progress bars for the stages of a job.

use gristmill_proto::v1 as api;
use maud::{Html, html};

use gristmill_engine::sizes::{counted, grouped};

/// Width of a full bar, in units of the SVG drawing.
const WIDTH: u64 = 1000;

fn percent_of(width: u64) -> u64 {
    width / (WIDTH / 100)
}

fn width_of(count: u32, total: u32) -> u64 {
    u64::from(count) * WIDTH / u64::from(total.max(1))
}

pub(super) fn bars(job: &api::JobStatus) -> Html {
    let maps = job.maps.unwrap_or_default();
    let reduces = job.reduces.unwrap_or_default();
    let is_running = job.state() < api::JobState::Completed;
    if !is_running && !job.steps.is_empty() {
        return html! {};
    }

    let shuffled = u64::from(job.shuffle_ppm) * WIDTH / 1_000_000;
    html! {
        div.bars {
            (tasks("Map", &maps, is_running))
            @if reduces.total > 0 {
                @let caption = html! { (percent_of(shuffled)) " % fetched by reducers" };
                (bar("Shuffle", shuffled, 0, caption))
                (tasks("Reduce", &reduces, is_running))
            }
        }
    }
}

fn tasks(name: &str, counts: &api::TaskCounts, is_running: bool) -> Html {
    let waiting = counts.total.saturating_sub(counts.done + counts.running);
    let rest = [(counts.running, "running"), (waiting, "waiting"), (counts.backups, "with a backup")];
    let reached = u64::from(counts.progress_ppm) * WIDTH / 1_000_000;
    let caption = html! {
        @if is_running && counts.running > 0 {
            (percent_of(reached)) " %: "
        }
        (grouped(counts.done.into())) " of " (grouped(counts.total.into())) " done"
        @for (n, label) in rest {
            @if is_running && n > 0 {
                ", " (grouped(n.into())) " " (label)
            }
        }
        @if counts.failures > 0 {
            ", "
            strong.failed { (counted(counts.failures.into(), "failed attempt")) }
        }
    };

    // Running tasks fill the bar as far as they have come.
    let done = width_of(counts.done, counts.total);
    bar(name, done, reached.saturating_sub(done), caption)
}

fn bar(name: &str, done: u64, running: u64, caption: Html) -> Html {
    html! {
        div.bar {
            span.name { (name) }
            svg viewBox=(format!("0 0 {WIDTH} 10")) preserveAspectRatio="none" role="progressbar" aria-label=(name)
                aria-valuemin="0" aria-valuemax="100" aria-valuenow=(percent_of(done + running)) {
                rect.done width=(done) height="10" {}
                rect.running x=(done) width=(running) height="10" {}
            }
            span.about { (caption) }
        }
    }
}
