//! Charts of the bytes per second that a job read, shuffled and wrote.

use std::fmt::Write as _;

use maud::{Html, html};

use super::View;
use crate::trace::rates::Rates;
use crate::ui::{duration, size};

const HEIGHT: f64 = 60.0;
const TOP_MARGIN: f64 = 2.0;

pub(super) fn curves(view: &View<'_>) -> Html {
    let to_ms = if view.has_ended() { view.job.ended_ms } else { view.now_ms };
    let reduces = view.job.reduces.is_some_and(|counts| counts.total > 0);
    let rates = Rates::of(view.trace, (view.job.submitted_ms, to_ms), reduces);
    let curves = [("Input", &rates.input), ("Shuffle", &rates.shuffle), ("Output", &rates.output)];
    let mut all_rates = curves.iter().flat_map(|(_, curve)| curve.iter());
    let has_throughput = all_rates.any(|rate| *rate > 0.0);
    let span_ms = to_ms.saturating_sub(view.job.submitted_ms);

    html! {
        @if has_throughput {
            h2 { "Rates" }
            div.curves {
                @for (name, curve) in curves {
                    (draw_curve(name, curve))
                }
            }
            p.hint {
                "Over " (duration(span_ms))
                ". The bytes of each finished task are spread evenly over its run time."
            }
        }
    }
}

fn draw_curve(name: &str, curve: &[f64]) -> Html {
    let peak = curve.iter().copied().fold(0.0, f64::max);
    let mut area = format!("M0 {HEIGHT}");
    for (step, rate) in curve.iter().enumerate() {
        let share_of_peak = rate / peak.max(1.0);
        let y = HEIGHT - share_of_peak * (HEIGHT - TOP_MARGIN);
        // Writing to a string cannot fail.
        let _ = write!(area, "L{step} {y:.1}L{} {y:.1}", step + 1);
    }

    let _ = write!(area, "L{} {HEIGHT}Z", curve.len());
    let peak = size(peak as u64);
    html! {
        figure {
            figcaption {
                (name)
                span.most { "up to " (peak) "/s" }
            }
            svg viewBox=(format!("0 0 {} {HEIGHT}", curve.len())) preserveAspectRatio="none" role="img"
                aria-label=(format!("{name}: up to {peak} per second")) {
                path d=(area) {}
            }
        }
    }
}
