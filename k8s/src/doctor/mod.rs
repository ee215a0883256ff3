//! Diagnoses an installation: reports each problem, each check that could not be made, and the next step. Changes
//! nothing.
//!
//! This file fetches every object once, and `judge` turns the objects into findings without I/O. The doctor may run
//! with few rights, for example as the masters' service account, so a forbidden read is a warning and not a failure.
//! The doctor does not check the state of the Gristmill cluster (see `gristmill status`), or anything that would
//! require starting pods.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::time::Duration;

use futures_util::future::BoxFuture;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::authorization::v1::{
    LocalSubjectAccessReview, ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
    SubjectAccessReviewSpec,
};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim, Pod, ResourceQuota, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::version::Info;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, ObjectMeta, PostParams};
use kube::client::Body;
use kube::{Api, Client};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::client::describe;
use crate::crd::{self, MapReduceJob};
use crate::json::Parsed;

mod certificates;
mod judge;
mod rights;
mod storage;

/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of objects of one kind that are examined.
const MAX_OBJECTS: u32 = 500;
/// Port on which masters listen.
const PORT: u16 = 7070;

/// Which installation to examine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Namespace of the installation.
    pub namespace: String,
    /// Name of the installation and of its StatefulSet.
    pub name: String,
    /// Whether the doctor runs in a pod of the cluster. If so, it also checks DNS.
    pub in_pod: bool,
}

/// Result of one check: an observation and the next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Name of the check, one word: "version", "rights", "store".
    pub check: &'static str,
    /// Severity.
    pub verdict: Verdict,
    /// The observation, one line.
    pub what: String,
    /// Advice for the user, one line. Empty for [`Verdict::Good`].
    pub next_step: String,
}

/// Severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// No problem.
    Good,
    /// A possible problem, or the check could not be made.
    Warning,
    /// A problem that keeps the installation from working.
    Bad,
}

impl Finding {
    fn good(check: &'static str, what: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Good, what: what.into(), next_step: String::new() }
    }

    fn warning(check: &'static str, what: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Warning, what: what.into(), next_step: next_step.into() }
    }

    fn bad(check: &'static str, what: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Bad, what: what.into(), next_step: next_step.into() }
    }
}

/// Outcome of a request to the API server.
#[derive(Debug, Clone, PartialEq)]
enum Lookup<T> {
    Found(T),
    Missing,
    /// Status 403: this user has no right to read it.
    Forbidden,
    /// The request failed or timed out; contains the cause.
    Unknown(String),
}

impl<T> Lookup<T> {
    fn found(&self) -> Option<&T> {
        if let Self::Found(found) = self { Some(found) } else { None }
    }

    fn map<U>(self, convert: impl FnOnce(T) -> U) -> Lookup<U> {
        match self {
            Self::Found(found) => Lookup::Found(convert(found)),
            Self::Missing => Lookup::Missing,
            Self::Forbidden => Lookup::Forbidden,
            Self::Unknown(why) => Lookup::Unknown(why),
        }
    }

    /// Returns the object if it was found. Otherwise returns a finding: `missing()` for status 404, or a warning that
    /// `subject` could not be read.
    fn or_finding(self, check: &'static str, subject: &str, missing: impl FnOnce() -> Finding) -> Result<T, Finding> {
        match self {
            Self::Found(found) => Ok(found),
            Self::Missing => Err(missing()),
            Self::Forbidden => {
                let next = "run the doctor as a user who may read the namespace";
                Err(Finding::warning(check, format!("cannot read {subject}: this user lacks permission"), next))
            }
            Self::Unknown(why) => {
                Err(Finding::warning(check, format!("cannot read {subject}: {why}"), "run the doctor again"))
            }
        }
    }
}

/// Runs all checks, prerequisites first. If the API server does not answer, that is the only finding.
pub fn examine(client: Client, options: &Options) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        let version = match ask(client.apiserver_version()).await {
            Lookup::Found(version) => version,
            Lookup::Unknown(why) => return vec![judge::unreachable(&why)],
            Lookup::Missing | Lookup::Forbidden => return vec![judge::unreachable("it does not report its version")],
        };
        let reader = Reader { client, options };
        let masters = reader.get::<StatefulSet>(&options.name).await;
        let needs = judge::Needs::of(&masters, &options.name);
        let mut findings = vec![judge::version(&version)];
        if let Some(finding) = reader.clock().await {
            findings.push(finding);
        }

        let runs_operator = needs.operator;
        let rights = reader.rights(needs).await;
        findings.push(judge::rights(&rights, &options.name));
        if runs_operator {
            findings.push(reader.definition().await);
        }

        let namespace = reader.get_cluster_scoped::<Namespace>(&options.namespace).await;
        findings.push(judge::namespace(namespace.map(|namespace| namespace.metadata)));
        findings.extend(reader.volumes().await);
        findings.extend(reader.services().await);
        if options.in_pod {
            findings.push(reader.dns().await);
        }

        findings.push(reader.network().await);

        let pods = reader.list::<Pod>(&reader.installation_selector()).await;
        let master_spec = masters.found().and_then(|set| set.spec.template.spec.as_ref());
        let pod_specs = pods.found().into_iter().flatten().filter_map(|pod| pod.spec.as_ref());
        let secrets = certificates::secrets_of(pod_specs.chain(master_spec));

        for name in secrets {
            let folder = Path::new(certificates::MOUNTED).join(&name);
            let secret = match certificates::mounted(&folder) {
                Some(secret) => Lookup::Found(secret),
                None => reader.get::<Secret>(&name).await,
            };
            findings.push(certificates::judge(&name, secret, Timestamp::now()));
        }

        findings.push(judge::masters(masters, &options.name));
        findings.extend(judge::pods(pods));

        let quotas = reader.list::<ResourceQuota>(&ListParams::default()).await;
        findings.push(judge::quota(quotas));
        findings
    })
}

struct Reader<'o> {
    client: Client,
    options: &'o Options,
}

/// A namespaced Kubernetes resource that can be deserialized.
trait Namespaced:
    kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>
    + Clone
    + DeserializeOwned
    + std::fmt::Debug
{
}

impl<K> Namespaced for K where
    K: kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>
        + Clone
        + DeserializeOwned
        + std::fmt::Debug
{
}

impl Reader<'_> {
    fn installation_selector(&self) -> ListParams {
        let labels = format!(
            "app.kubernetes.io/name=gristmill,app.kubernetes.io/instance={},app.kubernetes.io/component!=test",
            self.options.name
        );
        ListParams::default().labels(&labels)
    }

    fn api<K: Namespaced>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.options.namespace)
    }

    async fn get<K: Namespaced>(&self, name: &str) -> Lookup<K> {
        let api = self.api::<Parsed<K>>();
        ask(api.get(name)).await.map(|Parsed(object)| object)
    }

    async fn list<K: Namespaced>(&self, params: &ListParams) -> Lookup<Vec<K>> {
        let api = self.api::<Parsed<K>>();
        let params = params.clone().limit(MAX_OBJECTS);
        let lookup = ask(api.list(&params)).await;
        lookup.map(|list| list.into_iter().map(|Parsed(object)| object).collect())
    }

    async fn get_cluster_scoped<K>(&self, name: &str) -> Lookup<K>
    where
        K: kube::Resource<DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
    {
        let api = Api::<Parsed<K>>::all(self.client.clone());
        ask(api.get(name)).await.map(|Parsed(object)| object)
    }

    /// Compares the API server's clock with the local one.
    async fn clock(&self) -> Option<Finding> {
        let request = http::Request::get("/version").body(Body::empty()).ok()?;
        let before = Timestamp::now();
        let Ok(Ok(answer)) = timeout(TIMEOUT, self.client.send(request)).await else { return None };
        let after = Timestamp::now();
        let date = answer.headers().get(http::header::DATE).and_then(|date| date.to_str().ok());
        Some(judge::clock(date, before, after))
    }

    /// Checks whether the masters' service account has each right that masters need. If the current user may not review
    /// other accounts, checks the current user's rights instead.
    async fn rights(&self, needs: judge::Needs) -> judge::Rights {
        let needed: Vec<_> = rights::of_masters().into_iter().filter(|right| needs.has(right)).collect();
        let mut rights = judge::Rights { is_current_user: false, account: needs.account, reviews: Vec::new() };
        for right in needed {
            let mut allowed = if rights.is_current_user {
                Lookup::Forbidden
            } else {
                self.review_account(&rights.account, &right).await
            };
            if allowed == Lookup::Forbidden {
                // All further access reviews for the account would be forbidden too.
                rights.is_current_user = true;
                allowed = self.review_current_user(&right).await;
            }
            rights.reviews.push((right, allowed));
        }
        rights
    }

    async fn review_current_user(&self, right: &rights::Right) -> Lookup<bool> {
        let spec = SelfSubjectAccessReviewSpec {
            resource_attributes: Some(self.attributes(right)),
            ..SelfSubjectAccessReviewSpec::default()
        };
        let review = SelfSubjectAccessReview { metadata: ObjectMeta::default(), spec, status: None };
        let api: Api<SelfSubjectAccessReview> = Api::all(self.client.clone());
        let answer = ask(api.create(&PostParams::default(), &review)).await;
        answer.map(|review| review.status.is_some_and(|status| status.allowed))
    }

    async fn review_account(&self, account: &str, right: &rights::Right) -> Lookup<bool> {
        let namespace = &self.options.namespace;
        let spec = SubjectAccessReviewSpec {
            resource_attributes: Some(self.attributes(right)),
            user: Some(format!("system:serviceaccount:{namespace}:{account}")),
            groups: Some(vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")]),
            ..SubjectAccessReviewSpec::default()
        };
        let metadata = ObjectMeta { namespace: Some(namespace.clone()), ..ObjectMeta::default() };
        let review = LocalSubjectAccessReview { metadata, spec, status: None };
        let api = self.api::<LocalSubjectAccessReview>();
        let answer = ask(api.create(&PostParams::default(), &review)).await;
        answer.map(|review| review.status.is_some_and(|status| status.allowed))
    }

    fn attributes(&self, right: &rights::Right) -> ResourceAttributes {
        ResourceAttributes {
            namespace: Some(self.options.namespace.clone()),
            group: Some(right.group.clone()),
            resource: Some(right.resource.clone()),
            subresource: Some(right.subresource.clone()).filter(|sub| !sub.is_empty()),
            verb: Some(right.verb.clone()),
            ..ResourceAttributes::default()
        }
    }

    async fn definition(&self) -> Finding {
        let found: Lookup<CustomResourceDefinition> = self.get_cluster_scoped("mapreducejobs.gristmill.dev").await;
        // A user who may not read the CRD may still be able to list MapReduceJobs. A successful list proves that the
        // CRD is installed.
        let served = match found {
            Lookup::Found(_) | Lookup::Missing => None,
            Lookup::Forbidden | Lookup::Unknown(_) => {
                let jobs = self.list::<MapReduceJob>(&ListParams::default()).await;
                Some(jobs.map(drop))
            }
        };
        judge::definition(found, served, &crd::crd())
    }

    async fn volumes(&self) -> Vec<Finding> {
        let claims = self.list::<PersistentVolumeClaim>(&self.installation_selector()).await;
        let api: Api<StorageClass> = Api::all(self.client.clone());
        let params = ListParams::default().limit(MAX_OBJECTS);
        let classes = ask(api.list(&params)).await.map(|list| list.items);
        judge::volumes(claims, classes, &self.options.name)
    }

    async fn services(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let name = &self.options.name;
        for service in [name.clone(), format!("{name}-masters"), format!("{name}-workers")] {
            let selector = ListParams::default().labels(&format!("kubernetes.io/service-name={service}"));
            let slices = self.list::<EndpointSlice>(&selector).await;
            let found = self.get::<Service>(&service).await;
            findings.push(judge::service(&service, found, slices, name));
        }
        findings
    }

    async fn dns(&self) -> Finding {
        let Options { namespace, name, .. } = self.options;
        let host = format!("{name}-masters.{namespace}.svc");
        let answer = timeout(TIMEOUT, tokio::net::lookup_host((host.clone(), PORT))).await;
        let address_count = match answer {
            Ok(Ok(addresses)) => Ok(addresses.count()),
            Ok(Err(e)) => Err(e.to_string()),
            Err(_) => Err(format!("no answer within {} s", TIMEOUT.as_secs())),
        };
        judge::dns(&host, address_count)
    }

    async fn network(&self) -> Finding {
        let name = &self.options.name;
        let mut found = BTreeMap::new();
        for policy in [format!("{name}-masters"), format!("{name}-workers")] {
            let lookup = self.get::<NetworkPolicy>(&policy).await.map(drop);
            found.insert(policy, lookup);
        }
        judge::network(found)
    }
}

/// Sends a request with a timeout of [`TIMEOUT`].
async fn ask<T>(request: impl Future<Output = Result<T, kube::Error>>) -> Lookup<T> {
    match timeout(TIMEOUT, request).await {
        Err(_) => Lookup::Unknown(format!("no answer within {} s", TIMEOUT.as_secs())),
        Ok(Ok(found)) => Lookup::Found(found),
        Ok(Err(kube::Error::Api(status))) if status.code == 404 => Lookup::Missing,
        Ok(Err(kube::Error::Api(status))) if status.code == 403 => Lookup::Forbidden,
        Ok(Err(e)) => Lookup::Unknown(describe(&e)),
    }
}

/// Whether the API server is at least Kubernetes 1.32; `None` if its version cannot be parsed.
fn is_supported(version: &Info) -> Option<bool> {
    // Some vendors append a `+` to the minor version, as in "31+".
    let number = |text: &str| text.trim_end_matches(|c: char| !c.is_ascii_digit()).parse::<u32>().ok();
    let major = number(&version.major)?;
    let minor = number(&version.minor)?;
    Some((major, minor) >= (1, 32))
}
