//! The behaviour of a real Kubernetes API server on which this crate relies, and the crate's own code against that server.
//!
//! `k8s/tests/cluster/test` runs these checks. They need only an API server that authorises by RBAC, and an
//! administrator's KUBECONFIG: their pods are never scheduled, and the checks write the pods' statuses themselves. Each
//! check has its own namespaces ([`world`]). Only the definition of MapReduceJob stays installed afterwards.

mod canned;
mod cluster;
mod definition;
mod events;
mod faults;
mod installation;
mod jobs;
mod launcher;
mod operator;
mod pods;
mod reasons;
mod rights;
mod world;

use std::panic::{AssertUnwindSafe, resume_unwind};

use futures_util::FutureExt as _;

use world::World;

/// Runs a check and cleans up, even if the check panics.
async fn run(check: impl AsyncFnOnce(&World)) {
    let world = World::new(world::config_of_environment().await).await;
    let done = AssertUnwindSafe(check(&world)).catch_unwind().await;
    world.leave().await;
    if let Err(panic) = done {
        resume_unwind(panic);
    }
}

/// Generates a test for each check.
macro_rules! checks {
    ($($module:ident::$check:ident,)*) => {
        mod kubernetes {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                #[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
                async fn $check() {
                    crate::run(crate::$module::$check).await;
                }
            )*
        }
    };
}

checks! {
    pods::a_seat_gets_one_pod_even_if_its_creation_is_repeated,
    pods::foreign_pods_are_not_accepted_as_workers,
    pods::pods_are_deleted_only_by_uid,
    pods::the_watch_reports_changes_of_pods,
    pods::a_new_leader_sees_the_pods_of_earlier_leaders,
    pods::two_leaders_create_one_pod_for_each_seat,
    pods::failures_are_classified_as_temporary_or_permanent,
    pods::a_terminating_namespace_rejects_pods,
    launcher::the_owner_is_read_from_the_masters_own_pod,
    launcher::failures_tell_whether_a_retry_can_succeed,
    launcher::the_watch_survives_breaks_expired_versions_and_outages,
    launcher::only_the_leader_creates_and_watches_pods,
    launcher::events_are_published_on_pods_and_their_owner,
    launcher::missing_pods_have_no_logs,
    reasons::pods_report_why_they_are_pending_leaving_or_ended,
    reasons::pods_beyond_a_quota_are_rejected_until_it_has_room,
    rights::the_masters_role_is_sufficient_for_pods,
    rights::the_masters_role_has_no_excess_rights,
    rights::tokens_are_valid_only_for_their_audience,
    definition::the_server_stores_the_definition_unchanged,
    definition::invalid_specs_are_rejected_with_helpful_messages,
    definition::valid_specs_are_stored_unchanged,
    definition::only_three_fields_can_change,
    definition::unknown_fields_are_pruned_or_rejected_by_strict_validation,
    definition::spec_and_status_are_updated_separately,
    definition::status_updates_fail_if_the_object_has_changed,
    jobs::a_job_is_submitted_once_and_its_status_reported,
    jobs::two_operators_submit_each_job_once,
    jobs::deletion_cancels_the_job_and_removes_the_finalizer,
    jobs::a_suspended_job_is_submitted_again_when_it_resumes,
    jobs::a_job_past_its_deadline_is_cancelled_and_fails,
    jobs::a_finished_job_is_deleted_after_its_ttl,
    operator::the_status_of_a_completed_job_is_not_written_again,
    operator::events_name_the_job_of_their_submission,
    operator::a_job_missing_from_the_status_is_cancelled_with_its_object,
    operator::a_job_that_publishes_its_output_cannot_be_suspended,
    operator::rejected_jobs_report_the_reason,
    operator::the_operator_survives_an_outage_of_the_api_server,
    operator::the_term_of_an_earlier_cluster_is_ignored,
    operator::a_master_of_an_earlier_term_writes_nothing,
    operator::a_later_leader_takes_over_and_submits_nothing_twice,
    operator::progress_is_written_at_most_once_per_interval,
    operator::requests_per_submission_do_not_grow_with_the_number_of_jobs,
    events::repeated_events_increase_the_count_of_one_event,
    installation::missing_secrets_are_created_and_existing_ones_kept,
    installation::the_manifests_pass_a_strict_dry_run,
    installation::workers_of_the_shipped_pool_meet_the_restricted_level,
    installation::the_doctor_reports_the_state_of_an_installation,
}
