//! The marks for everything that users and operators can ask for: each call of `gristmill.v1`, each field of its
//! requests, each replicated command, and each setting. The lists are derived from the protobuf descriptors and from
//! the settings' `Debug` output, so a new item needs no entry here.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, MethodDescriptor, Value};

use super::{exceptions, sometimes};
use crate::cluster::settings;

pub(crate) static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let files = [gristmill_proto::DESCRIPTORS, gristmill_proto::internal::DESCRIPTORS].concat();
    DescriptorPool::decode(&files[..]).expect("the descriptors are valid")
});

/// The calls of `gristmill.v1`, by names such as `Jobs/Submit`.
pub(crate) static CALLS: LazyLock<BTreeMap<String, MethodDescriptor>> = LazyLock::new(|| calls(&DESCRIPTORS));

/// The names of all calls, fields, commands and settings, including those in `EXCEPTIONS.md`.
pub(super) static ITEMS: LazyLock<BTreeSet<String>> = LazyLock::new(|| items(&DESCRIPTORS));

fn calls(pool: &DescriptorPool) -> BTreeMap<String, MethodDescriptor> {
    let services = pool.services().filter(|service| service.package_name() == "gristmill.v1");
    let methods = services.flat_map(|service| Vec::from_iter(service.methods()));
    methods.map(|method| (format!("{}/{}", method.parent_service().name(), method.name()), method)).collect()
}

fn command_of(pool: &DescriptorPool) -> MessageDescriptor {
    pool.get_message_by_name("gristmill.internal.v1.Command").expect("the log has commands")
}

fn items(pool: &DescriptorPool) -> BTreeSet<String> {
    let calls = calls(pool);
    let mut request_fields = BTreeMap::new();
    let mut command_fields = BTreeMap::new();
    let simulated = calls.iter().filter(|(name, _)| !exceptions::contain(name));
    for (_, call) in simulated {
        add_fields(&call.input(), &mut request_fields);
    }

    add_fields(&command_of(pool), &mut command_fields);
    command_fields.retain(|_, field| is_kind_of_command(field));
    let settings = settings::USUAL.keys().cloned();
    calls.into_keys().chain(request_fields.into_keys()).chain(command_fields.into_keys()).chain(settings).collect()
}

/// A name such as `JobSpec.output`.
pub(crate) fn name_of(field: &FieldDescriptor) -> String {
    format!("{}.{}", field.parent_message().name(), field.name())
}

fn is_kind_of_command(field: &FieldDescriptor) -> bool {
    field.containing_oneof().is_some_and(|oneof| !oneof.is_synthetic())
}

/// Adds the fields of a message, and of all messages within it.
fn add_fields(message: &MessageDescriptor, fields: &mut BTreeMap<String, FieldDescriptor>) {
    for field in message.fields() {
        let previous = fields.insert(name_of(&field), field.clone());
        if previous.is_some() || field.is_map() {
            continue;
        }

        if let Some(inner) = field.kind().as_message() {
            add_fields(inner, fields);
        }
    }
}

fn mark(item: &str) {
    if let Some(item) = ITEMS.get(item) {
        sometimes(item);
    }
}

/// Marks the fields that `chosen` selects and that have a non-default value, at any depth.
fn mark_fields(message: &DynamicMessage, chosen: fn(&FieldDescriptor) -> bool) {
    for (field, value) in message.fields() {
        if chosen(&field) {
            mark(&name_of(&field));
        }
        let values = value.as_list().unwrap_or(std::slice::from_ref(value));
        for inner in values.iter().filter_map(Value::as_message) {
            mark_fields(inner, chosen);
        }
    }
}

/// Marks a call that a master has accepted.
pub(crate) fn call(name: &str, request: &[u8]) {
    mark(name);
    let request = DynamicMessage::decode(CALLS[name].input(), request).expect("the call takes this request");
    mark_fields(&request, |_| true);
}

/// Marks a command that the log has committed. Returns the names of its kinds.
pub(crate) fn command(command: &[u8]) -> Vec<String> {
    let command = DynamicMessage::decode(command_of(&DESCRIPTORS), command).expect("a master has encoded it");
    mark_fields(&command, is_kind_of_command);

    let kinds = command.fields().filter(|(field, _)| is_kind_of_command(field));
    kinds.map(|(field, _)| field.name().to_string()).collect()
}

/// Marks the settings of a master, a worker or a pool that differ from the usual ones.
pub(crate) fn settings(root: &str, options: &dyn Debug) {
    let differs = |(name, value): &(String, String)| settings::USUAL.get(name) != Some(value);
    for (name, _) in settings::named(root, options).into_iter().filter(differs) {
        mark(&name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_field_of_a_job_is_a_new_mark() {
        let mut files = Vec::from_iter(DESCRIPTORS.file_descriptor_protos().cloned());
        let spec =
            files.iter_mut().flat_map(|file| &mut file.message_type).find(|one| one.name() == "JobSpec").unwrap();
        let mut field = spec.field[2].clone();
        (field.name, field.json_name, field.number) = (Some("novelty".into()), None, Some(1000));
        spec.field.push(field);
        let mut pool = DescriptorPool::new();
        pool.add_file_descriptor_protos(files).unwrap();
        assert_eq!(Vec::from_iter(items(&pool).difference(&ITEMS)), ["JobSpec.novelty"]);
        for item in
            ["Pools/Set", "Quota.cores", "Command.start_pass", "TaskChange.moved", "master.leader.backups.min_running"]
        {
            assert!(ITEMS.contains(item), "{item}");
        }
    }
}
