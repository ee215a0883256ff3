//! Streams a job's history and the logs of its tasks.

use std::time::Duration;

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::ApiError;
use gristmill_proto::prost::Message;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::jobs_client::JobsClient;
use tonic::{Code, Response, Status};

use super::{Answers, Lane, Master, ReceivedCall, api_status};

/// Interval between checks for new lines, while a client follows the logs.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Memory that decoded log lines take, as a multiple of their stored size.
const LOG_GROWTH: u64 = 3;

impl Master {
    /// Implements `Jobs.History`, locally or by forwarding the call to the leader.
    pub(super) async fn events(
        &self,
        received: &ReceivedCall,
        who: &Principal,
        request: api::HistoryRequest,
    ) -> Result<Response<Answers<api::JobEvent>>, Status> {
        let leader = match self.node.events(who, &request.job, request.from_ms).await {
            Ok(events) => {
                let encoded_bytes: usize = events.iter().map(Message::encoded_len).sum();
                let bytes = size_of_val(&events[..]) + encoded_bytes;
                let memory = self.files.memory(who, bytes as u64)?;
                // Move the reservation into the stream, so that it is held until the stream is dropped.
                let events = events.into_iter().map(move |event| {
                    let _held = &memory;
                    Ok(event)
                });
                return Ok(Response::new(Box::pin(tokio_stream::iter(events))));
            }
            Err(ApiError::NotLeader { leader: Some(leader) }) if !received.passed_on => leader,
            Err(e) => return Err(api_status(e)),
        };

        let channel = self.channels.to(&leader, Lane::Calls).map_err(|e| Status::internal(e.to_string()))?;
        let late = |_| Status::deadline_exceeded(format!("the leader at {leader} did not answer"));
        let mut client = JobsClient::new(channel);
        let answers = client.history(received.request(request));
        let answers = tokio::time::timeout_at(received.until, answers).await.map_err(late)??;
        Ok(Response::new(Box::pin(answers.into_inner())))
    }

    /// Implements `Jobs.Logs`. The master that receives the call reads the logs from the store.
    pub(super) async fn task_logs(
        &self,
        received: ReceivedCall,
        who: Principal,
        request: api::LogsRequest,
    ) -> Result<Response<Answers<api::LogLine>>, Status> {
        // Check that the job exists and that the caller may see it.
        let job = self.job(&received, &who, request.job.clone()).await?;
        let mut logs = self.node.logs(&who, &job, &request.task).map_err(api_status)?;
        let (send, receive) = tokio::sync::mpsc::channel(64);
        let master = self.clone();
        tokio::spawn(async move {
            loop {
                // Check for the job's end before reading the logs, so that the last lines are not missed.
                let has_ended = if request.follow {
                    master.has_ended(&received.with_new_deadline(), &who, &request.job).await
                } else {
                    Ok(true)
                };

                let has_ended = match has_ended {
                    Ok(has_ended) => has_ended,
                    Err(status) => {
                        let _ = send.send(Err(status)).await;
                        return;
                    }
                };

                loop {
                    let _stream = master.files.budgets.streams.wait_for_one(&who.name).await;
                    let mut memory = None;
                    let try_reserve = |bytes| {
                        let Ok(share) = master.files.memory(&who, bytes * LOG_GROWTH) else { return false };
                        memory = share;
                        true
                    };

                    let lines = match logs.next_if(try_reserve).await {
                        Ok(lines) => lines,
                        Err(e) => {
                            let _ = send.send(Err(api_status(e))).await;
                            return;
                        }
                    };
                    if lines.is_empty() {
                        break;
                    }

                    for line in lines {
                        if send.send(Ok(line)).await.is_err() {
                            return;
                        }
                    }
                }

                if has_ended || send.is_closed() {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(receive))))
    }

    /// Whether a job has ended. Returns false while no leader is available.
    async fn has_ended(&self, received: &ReceivedCall, who: &Principal, job: &str) -> Result<bool, Status> {
        match self.authorized_job(received, who, job).await {
            Ok(job) => Ok(job.state() >= api::JobState::Completed),
            Err(status) if status.code() == Code::Unauthenticated => Err(status),
            // The lookup failed, usually because there is no leader. Assume that the job is still running, unless the
            // caller's access cannot be confirmed either.
            Err(status) => match self.node.check_still_valid(who).await {
                Ok(()) => Ok(false),
                Err(_) => Err(status),
            },
        }
    }
}
