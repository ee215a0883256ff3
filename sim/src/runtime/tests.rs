//! Tests of the runtime alone, without a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use openraft_rt::testing::Suite;
use proptest::prelude::*;

use super::executor::{is_alive, kill, pause, resume, revive, set_drift};
use super::*;

type Rt = SimRuntime;

const ONE: NodeId = NodeId(1);

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

#[test]
fn the_runtime_passes_openrafts_suite() {
    Suite::<Rt>::test_all();
}

/// Runs ten tasks that sleep, draw random numbers and count. Returns the trace's hash and a sum that depends on their
/// order.
fn busy(seed: u64) -> (u64, u64) {
    let simulation = Simulation::new(seed);
    let sum = Arc::new(AtomicU64::new(0));
    simulation.block_on(async {
        let counts = |n: u64| {
            let sum = sum.clone();
            Rt::spawn(async move {
                for _ in 0..20 {
                    let drawn = rand::Rng::next_u64(&mut Rt::thread_rng());
                    Rt::sleep(Duration::from_micros(drawn % 100)).await;
                    sum.try_update(SeqCst, SeqCst, |sum| Some(sum.wrapping_mul(31) ^ n)).unwrap();
                }
            })
        };
        for handle in (0..10).map(counts).collect::<Vec<_>>() {
            handle.await.unwrap();
        }
    });
    (simulation.ended().hash, sum.load(SeqCst))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn the_same_seed_gives_the_same_trace(seed: u64) {
        prop_assert_eq!(busy(seed), busy(seed));
        prop_assert_ne!(busy(seed).1, busy(seed ^ 1).1, "the seed determines the order of tasks");
    }
}

/// Starts a node that counts milliseconds by its own clock.
fn counter(simulation: &Simulation) -> Arc<AtomicU64> {
    let ticks = Arc::new(AtomicU64::new(0));
    simulation.block_on(async {
        revive(ONE);
        let ticks = ticks.clone();
        drop(spawn_on(ONE, async move {
            loop {
                Rt::sleep(ms(1)).await;
                ticks.fetch_add(1, SeqCst);
            }
        }));
    });
    ticks
}

#[test]
fn tasks_of_a_killed_node_stop() {
    let simulation = Simulation::new(1);
    let ticks = counter(&simulation);
    simulation.block_on(async {
        Rt::sleep(Duration::from_micros(10_500)).await;
        kill(ONE);
        assert!(!is_alive(ONE));
        Rt::sleep(ms(10)).await;
        let late = spawn_on(ONE, async { unreachable!("a dead node runs no tasks") });
        assert!(matches!(late.await, Err(JoinError::Gone)));
    });
    assert_eq!(ticks.load(SeqCst), 10);
}

#[test]
fn a_node_that_kills_itself_stops_at_once_and_does_not_panic() {
    let simulation = Simulation::new(1);
    let after = Arc::new(AtomicU64::new(0));
    let reached = after.clone();
    simulation.block_on(async {
        revive(ONE);
        let task = spawn_on(ONE, async move {
            kill(here());
            reached.fetch_add(1, SeqCst);
        });
        assert!(matches!(task.await, Err(JoinError::Gone)));
    });
    assert_eq!(after.load(SeqCst), 0);
    assert!(simulation.ended().panics.is_empty());
}

#[test]
fn tasks_of_a_paused_node_wait_while_time_advances() {
    let simulation = Simulation::new(1);
    let ticks = counter(&simulation);
    simulation.block_on(async {
        Rt::sleep(Duration::from_micros(10_500)).await;
        pause(ONE);
        Rt::sleep(ms(100)).await;
        assert_eq!(ticks.load(SeqCst), 10);
        resume(ONE);
        Rt::sleep(Duration::from_micros(5_200)).await;
    });
    // 10 ticks before the pause, 1 for the sleep that expired during it, and 5 after it.
    assert_eq!(ticks.load(SeqCst), 10 + 1 + 5);
}

#[test]
fn drifting_clocks_run_faster_or_slower() {
    let simulation = Simulation::new(1);
    let ticks = counter(&simulation);
    simulation.block_on(async {
        // Twice as fast.
        set_drift(ONE, 1_000_000);
        Rt::sleep(ms(10)).await;
        assert!((19..=20).contains(&ticks.load(SeqCst)), "{ticks:?}");
        // Half as fast.
        set_drift(ONE, -500_000);
        Rt::sleep(ms(10)).await;
    });
    assert!((24..=25).contains(&ticks.load(SeqCst)), "{ticks:?}");
}

#[test]
fn a_panic_is_returned_to_the_caller_and_recorded() {
    let simulation = Simulation::new(1);
    simulation.block_on(async {
        revive(ONE);
        let task = spawn_on(ONE, async { panic!("on purpose") });
        assert!(Rt::is_panic(&task.await.unwrap_err()));
    });
    assert_eq!(simulation.ended().panics, [(ONE, "on purpose".to_string())]);
}

#[test]
#[should_panic(expected = "deadlock: all tasks wait")]
fn a_deadlock_is_found() {
    Simulation::new(1).block_on(std::future::pending::<()>());
}
