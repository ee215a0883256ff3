//! Watches the pods of a cluster: lists them, follows the changes, and lists them again after each error and every few
//! minutes, so that a missed change is eventually noticed.
//!
//! kube's `watcher` resumes a watch that ended normally, and lists again if the resource version has expired (status
//! 410). After any error, this module starts a new `watcher` anyway. A `watcher` that has recovered stays silent until
//! a pod changes, and only a complete list proves that the cache is up to date. The cache keeps only a summary of each
//! pod (`engine_view`).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use gristmill_cluster::node::pods::{Pod, Reason};
use k8s_openapi::api::core::v1::Pod as Object;
use kube::Api;
use kube::runtime::watcher::{self, DefaultBackoff, Event, watcher};
use tokio::time::{Instant, timeout_at};

use crate::client::{describe, with_causes};
use crate::json::Parsed;
use crate::pod::{engine_view, selector};
use crate::reason::reason;

/// While the watch is broken, the last known pods are used for this long.
const MAX_STALE: Duration = Duration::from_secs(60);
/// Interval between full relists while the watch is healthy.
const RELIST_INTERVAL: Duration = Duration::from_secs(300);
/// Timeout for one page of a list.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// Server-side timeout of a watch, in seconds. kube gives up on a silent watch 5 s after this timeout.
const WATCH_SECONDS: u32 = 60;
/// Maximum delay between attempts to watch. Caps kube's backoff.
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// Maximum number of cached pods: five times the maximum size of a pool.
const MAX_PODS: usize = 50_000;

/// Cache of the cluster's pods, updated by the watch.
#[derive(Debug, Default)]
pub(super) struct PodCache {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    pods: BTreeMap<String, Pod>,
    /// UIDs of the pods that were deleted since the last list.
    gone: BTreeSet<String>,
    /// Whether the pods have been listed completely at least once.
    complete: bool,
    /// When the watch began to fail, and its latest error.
    broken: Option<(Instant, String)>,
}

impl PodCache {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All pods, if the list is complete and recent enough.
    pub(super) fn pods(&self) -> Result<Vec<Pod>, Reason> {
        let state = self.state();
        match &state.broken {
            Some((since, why)) if !state.complete || since.elapsed() > MAX_STALE => {
                // Leave the failure's duration out of the text, or the reason would change every second.
                Err(reason("WatchBroken", &format!("cannot watch pods: {why}")))
            }
            _ if !state.complete => Err(reason("NotListed", "pods have not been listed yet")),
            _ if state.pods.len() > MAX_PODS => {
                Err(reason("TooManyPods", &format!("there are more than {MAX_PODS} pods")))
            }
            _ => Ok(state.pods.values().cloned().collect()),
        }
    }

    /// The UID of the pod with this name.
    pub(super) fn uid(&self, name: &str) -> Option<String> {
        self.state().pods.get(name).map(|pod| pod.uid.clone())
    }

    /// Adds a pod that was just created. The watch may lag, and the leader would otherwise try to create the pod again.
    pub(super) fn add_created(&self, object: &Object) {
        let mut state = self.state();
        if let Some(pod) = engine_view(object)
            && !state.gone.contains(&pod.uid)
        {
            state.pods.entry(pod.name.clone()).or_insert(pod);
        }
    }

    fn record_failure(&self, why: String) {
        let mut state = self.state();
        let since = match &state.broken {
            Some((since, _)) => *since,
            None => Instant::now(),
        };
        state.broken = Some((since, why));
    }
}

/// Watches for as long as the future is polled. Calls `changed` whenever the known state may have changed.
pub(super) async fn watch(api: Api<Parsed<Object>>, cluster: u64, cache: &PodCache, changed: impl Fn()) {
    let mut pauses = DefaultBackoff::default();
    loop {
        let config = watcher::Config::default().labels(&selector(cluster)).timeout(WATCH_SECONDS);
        let events = watcher(api.clone(), config);
        if let Err(why) = follow(events, cache, &changed).await {
            cache.record_failure(why);
            changed();
            let pause = pauses.next().unwrap_or(LONGEST_PAUSE);
            tokio::time::sleep(pause.min(LONGEST_PAUSE)).await;
        }
    }
}

/// Follows one watch until the next list is due or an error occurs.
async fn follow(
    events: impl Stream<Item = watcher::Result<Event<Parsed<Object>>>>,
    cache: &PodCache,
    changed: &impl Fn(),
) -> Result<(), String> {
    let mut events = pin!(events);
    let mut listing = BTreeMap::new();
    let mut listed = false;
    let begun = Instant::now();
    let mut last_event = begun;

    loop {
        let deadline = if listed { begun + RELIST_INTERVAL } else { last_event + LIST_TIMEOUT };
        // Check the deadline explicitly, because `timeout_at` never expires while events keep arriving.
        if listed && Instant::now() >= deadline {
            return Ok(());
        }

        let event = match timeout_at(deadline, events.next()).await {
            Ok(Some(Ok(event))) => event,
            Ok(Some(Err(e))) => return Err(describe_watch_error(&e)),
            Ok(None) => return Err("the watch has ended".into()),
            Err(_) if listed => return Ok(()),
            Err(_) => return Err(format!("no list within {} s", LIST_TIMEOUT.as_secs())),
        };

        last_event = Instant::now();
        match event {
            Event::Init => {
                listing.clear();
                listed = false;
            }
            Event::InitApply(Parsed(object)) => {
                // Keep one pod more than the limit, so that `pods` can report `TooManyPods`.
                if listing.len() <= MAX_PODS
                    && let Some(pod) = engine_view(&object)
                {
                    listing.insert(pod.name.clone(), pod);
                }
            }
            Event::InitDone => {
                listed = true;
                let pods = std::mem::take(&mut listing);
                *cache.state() = State { pods, complete: true, ..State::default() };
                changed();
            }
            Event::Apply(Parsed(object)) => {
                let mut state = cache.state();
                if state.pods.len() <= MAX_PODS
                    && let Some(pod) = engine_view(&object)
                {
                    state.pods.insert(pod.name.clone(), pod);
                }

                drop(state);
                changed();
            }
            Event::Delete(Parsed(object)) => {
                let mut state = cache.state();
                state.pods.remove(&object.metadata.name.unwrap_or_default());
                if let Some(uid) = object.metadata.uid {
                    state.gone.insert(uid);
                }

                drop(state);
                changed();
            }
        }
    }
}

fn describe_watch_error(error: &watcher::Error) -> String {
    match error {
        watcher::Error::InitialListFailed(e) => format!("cannot list them: {}", describe(e)),
        watcher::Error::WatchStartFailed(e) | watcher::Error::WatchFailed(e) => describe(e),
        other => with_causes(other),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::stream;
    use serde_json::json;

    use super::*;

    fn object(name: &str, uid: &str) -> Parsed<Object> {
        serde_json::from_value(json!({"metadata": {"name": name, "uid": uid}})).expect("the JSON is a valid pod")
    }

    fn uids(cache: &PodCache) -> Vec<String> {
        cache.pods().expect("all pods are known").into_iter().map(|pod| pod.uid).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn pods_are_unknown_until_the_list_is_complete() {
        let cache = PodCache::default();
        let changes = Cell::new(0);
        let changed = || changes.set(changes.get() + 1);
        assert_eq!(cache.pods().expect_err("there is no list yet").word, "NotListed");
        let half = [Event::Init, Event::InitApply(object("a", "1"))].map(Ok);
        let ended = follow(stream::iter(half).chain(stream::pending()), &cache, &changed).await;
        assert_eq!(ended, Err("no list within 30 s".into()));
        assert_eq!((cache.pods().expect_err("the list is incomplete").word.as_str(), changes.get()), ("NotListed", 0));
        cache.record_failure("down".into());
        assert_eq!(cache.pods().expect_err("the watch is broken").to_string(), "WatchBroken: cannot watch pods: down");
        let all = [
            Event::Init,
            Event::InitApply(object("a", "1")),
            Event::InitApply(object("b", "2")),
            Event::InitDone,
            Event::Apply(object("c", "3")),
            Event::Delete(object("a", "1")),
            Event::Apply(object("b", "4")),
        ];
        let ended = follow(stream::iter(all.map(Ok)), &cache, &changed).await;
        assert_eq!((ended, changes.get()), (Err("the watch has ended".into()), 4));
        assert_eq!((uids(&cache), cache.uid("b").as_deref()), (vec!["4".to_string(), "3".into()], Some("4")));
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_list_is_used_for_a_minute_after_a_failure() {
        let cache = PodCache::default();
        let all = || stream::iter([Event::Init, Event::InitApply(object("a", "1")), Event::InitDone].map(Ok));
        let _ = follow(all(), &cache, &|| ()).await;
        cache.record_failure("first".into());
        tokio::time::advance(MAX_STALE - Duration::from_secs(1)).await;
        cache.record_failure("then".into());
        assert_eq!(uids(&cache), ["1"]);
        // An incomplete list does not reset the time at which the failure began.
        let _ = follow(stream::iter([Ok(Event::Init)]), &cache, &|| ()).await;
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(cache.pods().expect_err("the failure lasts too long").text, "cannot watch pods: then");
        let _ = follow(all(), &cache, &|| ()).await;
        assert_eq!(uids(&cache), ["1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_list_drops_deleted_pods() {
        let cache = PodCache::default();
        let first = [Event::Init, Event::InitApply(object("a", "1")), Event::InitDone].map(Ok);
        let begun = Instant::now();
        assert_eq!(follow(stream::iter(first).chain(stream::pending()), &cache, &|| ()).await, Ok(()));
        assert_eq!(begun.elapsed(), RELIST_INTERVAL);
        let again = [Event::Init, Event::InitDone].map(Ok);
        let _ = follow(stream::iter(again), &cache, &|| ()).await;
        assert_eq!(uids(&cache), Vec::<String>::new());
    }

    #[tokio::test(start_paused = true)]
    async fn created_pods_are_known_before_the_watch_reports_them() {
        let cache = PodCache::default();
        let events = [Event::Init, Event::InitApply(object("a", "1")), Event::InitDone].map(Ok);
        let _ = follow(stream::iter(events), &cache, &|| ()).await;
        cache.add_created(&object("b", "2").0);
        cache.add_created(&object("a", "0").0);
        assert_eq!(uids(&cache), ["1", "2"], "`add_created` must not replace the newer pod of the watch");
        let _ = follow(stream::iter([Ok(Event::Delete(object("b", "2")))]), &cache, &|| ()).await;
        cache.add_created(&object("b", "2").0);
        assert_eq!(uids(&cache), ["1"], "`add_created` must not restore a deleted pod");
    }

    #[tokio::test(start_paused = true)]
    async fn errors_end_the_watch() {
        let cache = PodCache::default();
        let gone = kube::core::Status::failure("too old resource version", "Expired").with_code(410);
        let events = [Ok(Event::Init), Ok(Event::InitDone), Err(watcher::Error::WatchError(gone.boxed()))];
        let ended = follow(stream::iter(events), &cache, &|| ()).await.expect_err("the watch ends with an error");
        assert!(ended.contains("too old resource version"), "{ended}");
    }
}
