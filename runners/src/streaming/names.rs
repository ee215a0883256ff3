//! The names of Hadoop's settings: maps old names to new ones, and lists the settings that cannot affect a result.

/// The settings that this app knows, each under its new name, followed by its old names.
const KNOWN: &[&[&str]] = &[
    &["mapreduce.input.fileinputformat.split.maxsize", "mapred.max.split.size"],
    &["mapreduce.input.fileinputformat.split.minsize", "mapred.min.split.size"],
    &["mapreduce.input.keyvaluelinerecordreader.key.value.separator", "key.value.separator.in.input.line"],
    &["mapreduce.input.lineinputformat.linespermap", "mapred.line.input.format.linespermap"],
    &["mapreduce.job.inputformat.class", "mapred.input.format.class"],
    &["mapreduce.job.maps", "mapred.map.tasks"],
    &["mapreduce.job.name", "mapred.job.name"],
    &["mapreduce.job.output.key.comparator.class", "mapred.output.key.comparator.class"],
    &["mapreduce.job.partitioner.class", "mapred.partitioner.class"],
    &["mapreduce.job.reduces", "mapred.reduce.tasks"],
    &["mapreduce.map.maxattempts", "mapred.map.max.attempts"],
    &["mapreduce.map.output.key.field.separator", "map.output.key.field.separator"],
    &["mapreduce.output.fileoutputformat.compress", "mapred.output.compress"],
    &["mapreduce.output.fileoutputformat.compress.codec", "mapred.output.compression.codec"],
    &["mapreduce.output.textoutputformat.separator", "mapred.textoutputformat.separator"],
    &["mapreduce.partition.keycomparator.options", "mapred.text.key.comparator.options"],
    &["mapreduce.partition.keypartitioner.num.fields", "num.key.fields.for.partition"],
    &["mapreduce.partition.keypartitioner.options", "mapred.text.key.partitioner.options"],
    &["mapreduce.reduce.maxattempts", "mapred.reduce.max.attempts"],
    &["mapreduce.task.timeout", "mapred.task.timeout"],
    &["stream.map.input"],
    &["stream.map.input.field.separator"],
    &["stream.map.input.ignoreKey"],
    &["stream.map.output"],
    &["stream.map.output.field.separator"],
    &["stream.non.zero.exit.is.failure"],
    &["stream.num.map.output.key.fields"],
    &["stream.num.reduce.output.key.fields"],
    &["stream.reduce.input"],
    &["stream.reduce.input.field.separator"],
    &["stream.reduce.output"],
    &["stream.reduce.output.field.separator"],
    &["stream.stderr.reporter.prefix"],
    &["textinputformat.record.delimiter"],
];

/// Prefixes of settings for Hadoop's own services and files, which cannot change a result.
const SERVICES: [&str; 16] = [
    "dfs.",
    "fs.",
    "hadoop.",
    "io.",
    "ipc.",
    "mapred.fairscheduler.",
    "mapred.job.tracker",
    "mapreduce.client.",
    "mapreduce.cluster.",
    "mapreduce.jobhistory.",
    "mapreduce.jobtracker.",
    "mapreduce.reduce.shuffle.",
    "mapreduce.shuffle.",
    "mapreduce.task.io.",
    "mapreduce.tasktracker.",
    "yarn.",
];

/// Substrings that identify other settings that cannot affect a result: settings for resources, scheduling, logging,
/// notifications and sequence files.
const RESOURCES: [&str; 18] = [
    ".acl-",
    "child.ulimit",
    "compress.map.output",
    "compress.type",
    "compression.type",
    "cpu.vcores",
    "java.opts",
    "jvm",
    "log.level",
    "map.output.comp",
    "memory",
    "notification",
    "priority",
    "profile",
    "queue",
    "slowstart",
    "speculative",
    "user.name",
];

/// All names of a known setting, the new one first; `None` if the setting is unknown.
pub(super) fn aliases(name: &str) -> Option<&'static [&'static str]> {
    KNOWN.iter().find(|names| names.contains(&name)).copied()
}

/// The new name of a setting, or `name` if the setting is unknown.
pub(super) fn newest(name: &str) -> &str {
    aliases(name).map_or(name, |names| names[0])
}

/// Whether a setting is for Hadoop's own services and files.
pub(super) fn is_for_services(name: &str) -> bool {
    SERVICES.iter().any(|start| name.starts_with(start))
}

/// Whether a setting has no influence on a job's result, in Hadoop or here.
pub(super) fn has_no_effect(name: &str) -> bool {
    is_for_services(name) || RESOURCES.iter().any(|part| name.contains(part))
}
