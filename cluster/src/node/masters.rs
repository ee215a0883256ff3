//! Sends a worker's calls to the leader, and retries until a master answers. Follows the redirect if a follower returns
//! the leader's address, and otherwise tries the masters in turn.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use gristmill_engine::knob;
use gristmill_raft::runtime::AsyncRuntime;

use super::clock;
use super::rpc::{CallError, Method, Net};

/// Shortest and longest pause between two attempts.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The masters of a cluster, and the last known leader.
pub(crate) struct Masters {
    addresses: Vec<String>,
    leader: Mutex<Option<String>>,
    /// Index of the next address to try while no leader is known.
    next: AtomicUsize,
}

impl Masters {
    /// `addresses` must list at least one master.
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self { addresses, leader: Mutex::default(), next: AtomicUsize::new(0) }
    }

    fn leader(&self) -> Option<String> {
        self.leader.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_leader(&self, leader: Option<String>) {
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) = leader;
    }

    /// Calls the leader, and retries for at most `within`. Does not resend a request that may have been carried out.
    pub(crate) async fn call<Rt: AsyncRuntime, N: Net>(
        &self,
        net: &N,
        method: Method,
        request: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let deadline = clock::now::<Rt>() + within;
        let mut pause = knob!(MIN_PAUSE, 2, 8);
        loop {
            let known_leader = self.leader();
            let address = match &known_leader {
                Some(leader) => leader.clone(),
                None => {
                    let turn = self.next.fetch_add(1, Relaxed);
                    self.addresses[turn % self.addresses.len()].clone()
                }
            };
            let now = clock::now::<Rt>();
            if now >= deadline {
                return Err(CallError::NotSent(format!(
                    "found no leader within {within:?} at {}",
                    self.addresses.join(", ")
                )));
            }

            let failed = match net.call(&address, method, request.clone(), deadline - now).await {
                Ok(answer) => {
                    self.set_leader(Some(address));
                    return Ok(answer);
                }
                Err(failed) => failed,
            };
            match failed {
                CallError::NotLeader { leader: Some(leader) } if leader != address => {
                    // The returned address may be out of date, so only the first redirect is followed without a pause.
                    self.set_leader(Some(leader));
                    if known_leader.is_none() {
                        continue;
                    }
                }
                CallError::NotLeader { .. } | CallError::NotSent(_) => self.set_leader(None),
                CallError::Unknown(_) => {
                    self.set_leader(None);
                    return Err(failed);
                }
                CallError::Refused(_) => return Err(failed),
            }

            Rt::sleep(pause.min(deadline - now)).await;
            pause = (pause * 2).min(knob!(MAX_PAUSE, 200, 800));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{Future, ready};
    use std::sync::Arc;

    use gristmill_raft::net::BoxStream;
    use gristmill_raft::tokio::TokioRuntime;

    use super::*;

    type Answer = fn(&str, usize) -> Result<Bytes, CallError>;

    /// Longer than any test takes.
    const LONG: Duration = Duration::from_secs(600);

    /// Fake network that records the called addresses. Its function gets the address and the number of earlier calls,
    /// and returns the reply.
    #[derive(Clone)]
    struct Fake(Answer, Arc<Mutex<Vec<String>>>);

    impl Net for Fake {
        fn call(
            &self,
            to: &str,
            _: Method,
            _: Bytes,
            _: Duration,
        ) -> impl Future<Output = Result<Bytes, CallError>> + Send + 'static + use<> {
            let mut called = self.1.lock().unwrap();
            called.push(to.to_string());
            ready((self.0)(to, called.len() - 1))
        }

        fn fetch(&self, _: &str, _: Method, _: Bytes, _: Duration) -> BoxStream<'static, Result<Bytes, CallError>> {
            unreachable!("nothing is fetched from a master")
        }
    }

    /// Results of `n` calls, and the addresses that were called.
    fn ask(n: usize, within: Duration, answer: Answer) -> (Vec<Result<Bytes, CallError>>, Vec<String>) {
        let masters = Masters::new(vec!["a".into(), "b".into(), "c".into()]);
        let net = Fake(answer, Arc::default());
        let mut outcomes = Vec::new();
        for _ in 0..n {
            let call = masters.call::<TokioRuntime, _>(&net, Method::Poll, Bytes::new(), within);
            outcomes.push(TokioRuntime::run(call));
        }
        let called = net.1.lock().unwrap().clone();
        (outcomes, called)
    }

    #[test]
    fn redirects_to_the_leader_are_followed_and_remembered() {
        let (outcomes, called) = ask(2, LONG, |to, _| match to {
            "c" => Ok(Bytes::new()),
            _ => Err(CallError::NotLeader { leader: Some("c".into()) }),
        });
        assert!(outcomes.iter().all(Result::is_ok));
        assert_eq!(called, ["a", "c", "c"]);
    }

    #[test]
    fn after_a_failed_call_the_next_one_tries_another_master() {
        let (outcomes, called) = ask(3, LONG, |to, _| match to {
            "a" => Err(CallError::Unknown("it hangs".into())),
            _ => Ok(Bytes::new()),
        });
        // The first request may have been carried out, so it is not resent. The next call tries another master.
        assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true, true]);
        assert_eq!(called, ["a", "b", "b"]);
    }

    #[test]
    fn unreachable_masters_are_skipped_until_the_deadline() {
        fn no_route() -> Result<Bytes, CallError> {
            Err(CallError::NotSent("no route".into()))
        }
        let (outcomes, _) = ask(1, Duration::from_millis(30), |_, _| no_route());
        assert!(matches!(&outcomes[0], Err(CallError::NotSent(why)) if why.contains("within 30ms")), "{outcomes:?}");
        let (outcomes, called) = ask(1, LONG, |_, before| if before < 3 { no_route() } else { Ok(Bytes::new()) });
        assert!(outcomes[0].is_ok());
        assert_eq!(called, ["a", "b", "c", "a"]);
    }
}
