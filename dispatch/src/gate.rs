//! Keeps calls to a concurrency and to rates.

use std::time::Duration;

use crate::pacer::Pacer;
use crate::settings::{Settings, Share};

/// On one machine, all lanes pass one gate. On a cluster, a lane with a share has its own.
pub(crate) struct Gate {
    /// Maximum calls in flight.
    pub(crate) limit: usize,
    pub(crate) running: usize,
    calls: Option<Pacer>,
    costs: Option<Pacer>,
}

impl Gate {
    pub(crate) fn whole(settings: &Settings) -> Self {
        Self::new(settings, Share { held: 1, units: 1 }, None)
    }

    /// Even its first call waits, because another task may have used the share a moment ago.
    pub(crate) fn of_share(settings: &Settings, share: Share, now: Duration) -> Self {
        Self::new(settings, share, Some(now))
    }

    fn new(settings: &Settings, share: Share, since: Option<Duration>) -> Self {
        let units = share.units.max(1);
        let part_of = |whole: u32| (whole as usize * share.held as usize / units as usize).max(1);
        let fraction = f64::from(share.held) / f64::from(units);

        Self {
            limit: settings.concurrency.map_or(usize::MAX, part_of),
            running: 0,
            calls: settings.rate.map(|rate| Pacer::new(rate, fraction, since)),
            costs: settings.cost_rate.map(|rate| Pacer::new(rate, fraction, since)),
        }
    }

    pub(crate) fn ready_at(&self, cost: f64) -> Duration {
        let for_calls = self.calls.as_ref().map(|pacer| pacer.ready_at(1.0));
        let for_costs = self.costs.as_ref().map(|pacer| pacer.ready_at(cost));
        for_calls.max(for_costs).unwrap_or_default()
    }

    /// See [`Pacer::send`].
    pub(crate) fn send(&mut self, cost: f64, now: Duration) {
        if let Some(pacer) = &mut self.calls {
            pacer.send(1.0, now);
        }
        if let Some(pacer) = &mut self.costs {
            pacer.send(cost, now);
        }
    }

    /// See [`Pacer::start`].
    pub(crate) fn start(&mut self, cost: f64, now: Duration) {
        if let Some(pacer) = &mut self.calls {
            pacer.start(1.0, now);
        }
        if let Some(pacer) = &mut self.costs {
            pacer.start(cost, now);
        }
    }
}
