//! Builds the handlers. Each borrows only the fields of the [`Master`] that its subject needs, so this file shows who
//! may change what.

use super::Master;
use super::assign::Assigner;
use super::attempts::Attempts;
use super::deaths::Blamer;
use super::leave::Drainer;
use super::lifecycle::Operations;
use super::notices::Explainer;
use super::poll::Polls;
use super::reports::Reports;
use super::sync::JobSync;
use super::timeouts::Watchdog;

impl Master {
    pub(super) fn assigner(&mut self) -> Assigner<'_> {
        Assigner {
            config: &self.config,
            leadership: self.leadership,
            now: self.now,
            state: &self.state,
            last_attempt: &mut self.last_attempt,
            fleet: &mut self.fleet,
            scheduler: &mut self.scheduler,
        }
    }

    pub(super) fn attempts(&mut self) -> Attempts<'_> {
        Attempts {
            now: self.now,
            state: &self.state,
            fleet: &mut self.fleet,
            scheduler: &mut self.scheduler,
            outbox: &mut self.outbox,
        }
    }

    pub(super) fn blamer(&mut self) -> Blamer<'_> {
        Blamer {
            now: self.now,
            fleet: &self.fleet,
            scheduler: &mut self.scheduler,
            departures: &mut self.departures,
            outbox: &mut self.outbox,
        }
    }

    pub(super) fn drainer(&mut self) -> Drainer<'_> {
        Drainer {
            config: &self.config,
            now: self.now,
            state: &self.state,
            scheduler: &self.scheduler,
            fleet: &mut self.fleet,
            outbox: &mut self.outbox,
        }
    }

    pub(super) fn operations(&mut self) -> Operations<'_> {
        Operations {
            config: &self.config,
            now: self.now,
            state: &self.state,
            scheduler: &self.scheduler,
            lifecycles: &mut self.lifecycles,
            outbox: &mut self.outbox,
        }
    }

    pub(super) fn explainer(&self) -> Explainer<'_> {
        Explainer {
            state: &self.state,
            fleet: &self.fleet,
            scheduler: &self.scheduler,
            pool_notices: &self.pool_notices,
        }
    }

    pub(super) fn polls(&mut self) -> Polls<'_> {
        Polls {
            config: &self.config,
            now: self.now,
            state: &self.state,
            scheduler: &self.scheduler,
            fleet: &mut self.fleet,
            outbox: &mut self.outbox,
        }
    }

    pub(super) fn reports(&mut self) -> Reports<'_> {
        Reports {
            config: &self.config,
            leadership: self.leadership,
            now: self.now,
            state: &self.state,
            fleet: &mut self.fleet,
            scheduler: &mut self.scheduler,
            lifecycles: &mut self.lifecycles,
            missing_segments: &mut self.missing_segments,
            outbox: &mut self.outbox,
        }
    }

    pub(super) fn job_sync(&mut self) -> JobSync<'_> {
        JobSync {
            config: &self.config,
            leadership: self.leadership,
            now: self.now,
            state: &self.state,
            fleet: &mut self.fleet,
            scheduler: &mut self.scheduler,
            lifecycles: &mut self.lifecycles,
            missing_segments: &mut self.missing_segments,
            outbox: &mut self.outbox,
        }
    }

    pub(super) fn watchdog(&mut self) -> Watchdog<'_> {
        Watchdog {
            config: &self.config,
            now: self.now,
            state: &self.state,
            fleet: &self.fleet,
            pool_notices: &self.pool_notices,
            scheduler: &mut self.scheduler,
            outbox: &mut self.outbox,
        }
    }
}
