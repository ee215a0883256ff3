//! Divides the GPUs of this machine among the actors of a function. `_plan/gpus.py` packs the functions of a step onto
//! a row of GPUs, which is repeated for further actors.

use crate::python::interpreter::file::File;
use crate::python::plan::Gpus;

/// Empty if this machine has not named any.
pub(super) fn of_machine(file: &File) -> &[String] {
    match &file.flags.plan {
        Some(plan) if file.is_here => &plan.gpus,
        _ => &file.flags.sandbox.gpus,
    }
}

impl Gpus {
    /// The actors that a machine with these GPUs has by default.
    pub(super) fn actor_count(&self, machine: &[String]) -> usize {
        (machine.len() / self.row.max(1)).max(1)
    }

    /// The value of `CUDA_VISIBLE_DEVICES` for an actor. If the machine has too few GPUs, actors share them.
    pub(super) fn visible_to(&self, actor: usize, machine: &[String]) -> Option<String> {
        let repetition = actor.checked_div(self.firsts.len())?;
        let first = self.firsts[actor % self.firsts.len()];
        let start = repetition.wrapping_mul(self.row).wrapping_add(first).checked_rem(machine.len())?;
        let ids = machine.iter().cycle().skip(start).take(self.count.min(machine.len()));
        Some(Vec::from_iter(ids.map(String::as_str)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_actor_sees_its_own_gpus() {
        let machine = ["4", "5", "6", "7"].map(String::from);
        let seen = |gpus: Gpus| {
            Vec::from_iter((0..gpus.actor_count(&machine)).filter_map(|actor| gpus.visible_to(actor, &machine)))
        };
        assert_eq!(seen(Gpus { row: 1, firsts: vec![0], count: 1 }), ["4", "5", "6", "7"]);
        assert_eq!(seen(Gpus { row: 2, firsts: vec![1], count: 1 }), ["5", "7"]);
        assert_eq!(seen(Gpus { row: 2, firsts: vec![0], count: 2 }), ["4,5", "6,7"]);
        assert_eq!(seen(Gpus { row: 9, firsts: vec![3], count: 6 }), ["7,4,5,6"]);
        assert_eq!(Gpus { row: 3, firsts: vec![1, 2], count: 1 }.visible_to(1, &machine).unwrap(), "6");
        assert_eq!(Gpus { row: 1, firsts: vec![0], count: 1 }.visible_to(0, &[]), None);
    }
}
