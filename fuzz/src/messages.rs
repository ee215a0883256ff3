//! Fuzzes the decoders of messages, log records and snapshots. Any bytes must give a message or an error, and a message
//! must not change by being encoded and decoded. Commands must be applied or rejected in the same way on every node.
//!
//! Input: bytes for every message; the same bytes as commands, each prefixed with its length (two bytes,
//! little-endian).

use gristmill_cluster::control::limits;
use gristmill_cluster::control::state::State;
use gristmill_proto::prost::Message;
use gristmill_proto::{internal::v1 as internal, v1};

use crate::bytes::Bytes;

/// Decodes the bytes as each message, and applies them as commands.
pub fn run(data: &[u8]) {
    for read in READS {
        read(data);
    }
    apply(Bytes(data));
}

/// Applies a history of commands to two nodes, which must agree.
fn apply(mut data: Bytes<'_>) {
    let mut nodes = [State::understanding(limits::LEVEL), State::understanding(limits::LEVEL)];
    let mut index = 0;
    while !data.is_empty() {
        let n = data.number();
        let command = data.take(n);
        index += 1;

        let apply_to = |node: &mut State| node.apply(index, command).map_err(|halt| halt.to_string());
        let [first, second] = nodes.each_mut().map(apply_to);
        match (first, second) {
            (Ok(first), Ok(second)) => assert_eq!(first.reply, second.reply, "two nodes reply differently"),
            // A state that reported an error must not be used again.
            (Err(first), Err(second)) => return assert_eq!(first, second),
            (first, second) => panic!("only one of two nodes rejects the command: {first:?}, {second:?}"),
        }

        let [first, second] = nodes.each_ref().map(State::digest);
        assert_eq!(first, second, "two nodes have different states");
    }
}

fn read<M: Message + Default + PartialEq>(data: &[u8]) {
    let Ok(message) = M::decode(data) else { return };
    let again = M::decode(message.encode_to_vec().as_slice());
    assert!(again.is_ok_and(|again| again == message), "a decoded message changes when it is encoded");
}

/// Requests to a node, messages between workers and masters, and records in logs and snapshots.
const READS: &[fn(&[u8])] = &[
    read::<v1::SubmitRequest>,
    read::<v1::GetJobRequest>,
    read::<v1::ListJobsRequest>,
    read::<v1::WatchJobRequest>,
    read::<v1::CancelJobRequest>,
    read::<v1::RetryJobRequest>,
    read::<v1::ResultRequest>,
    read::<v1::LogsRequest>,
    read::<v1::HistoryRequest>,
    read::<v1::StatusRequest>,
    read::<v1::WorkersRequest>,
    read::<v1::DrainRequest>,
    read::<v1::AppsRequest>,
    read::<v1::ListDataRequest>,
    read::<v1::PutRequest>,
    read::<v1::GetDataRequest>,
    read::<v1::RemoveDataRequest>,
    read::<v1::MissingFilesRequest>,
    read::<v1::GetFileRequest>,
    read::<v1::PushAppRequest>,
    read::<v1::ListAppsRequest>,
    read::<v1::RemoveAppRequest>,
    read::<internal::StatusRequest>,
    read::<internal::AddRequest>,
    read::<internal::RemoveRequest>,
    read::<internal::TransferRequest>,
    read::<internal::Register>,
    read::<internal::Registered>,
    read::<internal::Poll>,
    read::<internal::PollAnswer>,
    read::<internal::FetchRequest>,
    read::<internal::SegmentPiece>,
    read::<internal::LevelRequest>,
    read::<internal::LevelAnswer>,
    read::<internal::Frame>,
    read::<internal::Command>,
    read::<internal::Reply>,
    read::<internal::Record>,
];
