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
        let mut all = lock(&self.0);
        all.retain(|(other, _)| other.class != instance.class || needed.contains(&other));
        all.iter().find(|(other, _)| other == instance)?.1.get(number)?.take()
    }

    pub(crate) fn put(&self, instance: &Instance, number: usize, actor: Interpreter) {
        let mut all = lock(&self.0);
        let mut pools = all.iter().position(|(other, _)| other == instance).map_or(Vec::new(), |at| all.remove(at).1);
        pools.resize_with(pools.len().max(number + 1), Pool::resident);
        pools[number].put(actor);
        all.insert(0, (instance.clone(), pools));
        all.truncate(MAX_INSTANCES);
    }

    /// See [`Pool::shrink`].
    pub(crate) fn shrink(&self, used: &mut u64, most: u64) -> bool {
        lock(&self.0).iter().flat_map(|(_, pools)| pools).filter(|pool| pool.shrink(used, most)).count() > 0
    }
}
