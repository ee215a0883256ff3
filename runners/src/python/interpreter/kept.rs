//! Actors that stay alive between jobs, because their class has the option `keep`.

use std::sync::Mutex;

use gristmill_engine::sync::lock;

use super::pool::{Interpreter, Pool};
use crate::python::plan::Instance;

/// Maximum number of instances that are kept between jobs. An instance counts once, however many actors it has.
const MAX_INSTANCES: usize = 8;

/// The idle actors of each instance, indexed by actor number. The most recently used instance comes first.
#[derive(Default)]
pub(crate) struct Kept(Mutex<Vec<(Instance, Vec<Pool>)>>);

impl Kept {
    /// Takes an idle actor. Also ends the actors of other instances of the same class, unless they are in `needed`,
    /// because two models may not fit on one GPU.
    pub(crate) fn take(&self, instance: &Instance, number: usize, needed: &[&Instance]) -> Option<Interpreter> {
        let mut instances = lock(&self.0);
        instances.retain(|(other, _)| other.class != instance.class || needed.contains(&other));

        let (_, pools) = instances.iter().find(|(other, _)| other == instance)?;
        pools.get(number)?.take()
    }

    pub(crate) fn put(&self, instance: &Instance, number: usize, actor: Interpreter) {
        let mut instances = lock(&self.0);
        let mut pools = match instances.iter().position(|(other, _)| other == instance) {
            Some(index) => {
                let (_, pools) = instances.remove(index);
                pools
            }
            None => Vec::new(),
        };
        pools.resize_with(pools.len().max(number + 1), Pool::resident);
        pools[number].put(actor);

        instances.insert(0, (instance.clone(), pools));
        instances.truncate(MAX_INSTANCES);
    }

    /// See [`Pool::shrink`].
    pub(crate) fn shrink(&self, used: &mut u64, limit: u64) -> bool {
        let mut has_actors = false;
        for (_, pools) in lock(&self.0).iter() {
            for pool in pools {
                has_actors |= pool.shrink(used, limit);
            }
        }
        has_actors
    }
}
