//! Loads an app: compiles it, links the functions that it may import, and prepares it for instantiation. The limits of
//! an instance (memory, tables, messages and time) are enforced here too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use gristmill_engine::runner::Counters;
use gristmill_engine::stats::counters;
use wasmtime::component::{Component, InstancePre, Linker};
use wasmtime::{Cache, CacheConfig, Config, Engine, ResourceLimiter, Store};
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

use super::pages::HugePages;

/// The interface of apps: their exports and imports.
pub(super) const WIT: &str = include_str!("app.wit");
/// The only interface that apps can import.
const HOST: &str = "gristmill:app/host@0.1.0";
/// The function that an app must export.
const REQUIRED: &str = "map";

/// Maximum number of entries in all tables of an instance.
const MAX_ENTRIES: usize = 1 << 20;
/// Interval at which time limits of calls are checked.
const TICK: Duration = Duration::from_millis(20);
/// Maximum number of lines that a task can log.
const MAX_LINES: usize = 1000;
/// Maximum bytes of a line.
const MAX_LINE_BYTES: usize = 4 << 10;

/// Limits of a task.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Bytes of memory.
    pub(super) memory: u64,
    /// Time for one call of a function.
    pub(super) time: Duration,
}

/// The host's state for an instance.
pub(super) struct HostState {
    pub(super) counters: Counters,
    pub(super) status: Option<String>,
    /// Logged lines that have not been forwarded to the observer yet.
    pub(super) lines: Vec<String>,
    logged: usize,
    /// Total bytes of all linear memories, and the limit for that total.
    memory: usize,
    memory_limit: usize,
    /// Entries in all tables.
    entries: usize,
    /// Size of the last memory request that was denied, in bytes.
    pub(super) denied: Option<usize>,
}

impl HostState {
    fn log(&mut self, mut line: String) {
        if self.logged < MAX_LINES {
            line.truncate(line.floor_char_boundary(MAX_LINE_BYTES));
            self.lines.push(line);
        } else if self.logged == MAX_LINES {
            self.lines.push("further messages are omitted".into());
        }
        self.logged = self.logged.saturating_add(1);
    }
}

impl ResourceLimiter for HostState {
    fn memory_growing(&mut self, current: usize, desired: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        let wanted = self.memory.saturating_sub(current).saturating_add(desired);
        let granted = wanted <= self.memory_limit;
        if granted {
            self.memory = wanted;
        } else {
            self.denied = Some(wanted);
        }
        Ok(granted)
    }
    fn table_growing(&mut self, current: usize, desired: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        let wanted = self.entries.saturating_sub(current).saturating_add(desired);
        let granted = wanted <= MAX_ENTRIES;
        if granted {
            self.entries = wanted;
        }
        Ok(granted)
    }
    // One component needs several core instances: one for each of its modules, and one for their adapter.
    fn instances(&self) -> usize {
        64
    }
    fn tables(&self) -> usize {
        64
    }
    fn memories(&self) -> usize {
        4
    }
}

/// A loaded app.
pub(super) struct App {
    pub(super) engine: Engine,
    pub(super) instance: InstancePre<HostState>,
    pub(super) limits: Limits,
    pub(super) has_combine: bool,
    pub(super) has_reduce: bool,
    /// Advances the engine's epoch while the app exists.
    _clock: Clock,
}

impl App {
    /// Compiles a component, or a module after turning it into a component.
    ///
    /// # Errors
    /// Fails if it is not a valid app, with the reason in one line.
    pub(super) fn load(bytes: &[u8], limits: Limits) -> Result<Self, String> {
        let failed = |e: wasmtime::Error| one_line(&format!("{e:#}"));
        let converted;
        let bytes = match bytes {
            // The header of a core module: version 1, layer 0.
            [b'\0', b'a', b's', b'm', 1, 0, 0, 0, ..] => {
                converted = of_module(bytes)?;
                &converted
            }
            [b'\0', b'a', b's', b'm', ..] => bytes,
            _ => return Err("it is not a WebAssembly component or module".into()),
        };

        let mut config = Config::new();
        config.wasm_component_model(true).epoch_interruption(true).cache(cache());

        // Copy the initial data into an instance's memory instead of mapping it, since only anonymous memory gets huge
        // pages.
        config.with_host_memory(Arc::new(HugePages)).memory_init_cow(false);
        let engine = Engine::new(&config).map_err(failed)?;
        let component = Component::from_binary(&engine, bytes).map_err(failed)?;

        let mut linker: Linker<HostState> = Linker::new(&engine);
        define_imports(&mut linker).map_err(failed)?;
        let kind = component.component_type();
        if let Some((name, _)) = kind.imports(&engine).find(|(name, _)| *name != HOST) {
            let advice = "build it for wasm32-unknown-unknown, or with --stub-wasi";
            return Err(format!("it imports {}, which is not available to apps; {advice}", one_line(name)));
        }

        let has = |name: &str| component.get_export_index(None, name).is_some();
        if !has(REQUIRED) {
            return Err(format!("it exports no function {REQUIRED}; see docs/guides/wasm.md"));
        }

        let has_combine = has("combine");
        let has_reduce = has("reduce");
        let instance = linker.instantiate_pre(&component).map_err(failed)?;
        let clock = Clock::begin(engine.clone())
            .map_err(|e| format!("the thread for its time limit cannot be started: {e}"))?;
        Ok(Self { engine, instance, limits, has_combine, has_reduce, _clock: clock })
    }

    /// Creates the store for an instance, with its limits.
    pub(super) fn store(&self) -> Store<HostState> {
        let memory_limit = usize::try_from(self.limits.memory).unwrap_or(usize::MAX);
        let state = HostState {
            counters: Counters::new(),
            status: None,
            lines: Vec::new(),
            logged: 0,
            memory: 0,
            memory_limit,
            entries: 0,
            denied: None,
        };

        let mut store = Store::new(&self.engine, state);
        store.limiter(|state| state);
        store.epoch_deadline_trap();
        store
    }

    /// The time limit of a call, in ticks.
    pub(super) fn ticks(&self) -> u64 {
        (self.limits.time.as_millis() / TICK.as_millis()) as u64 + 1
    }
}

/// The cache of compiled apps, if the user has a cache folder. Compiling is slow: an app of 18 MB, such as one that
/// contains an interpreter, takes 16 s. Entries are keyed by a digest of the app and the compiler. wasmtime limits the
/// cache to 512 MiB and evicts the oldest entries first.
fn cache() -> Option<Cache> {
    let folder = crate::cache::folder("wasm")?;
    gristmill_engine::file_system::private::create_folder(&folder).ok()?;
    let mut config = CacheConfig::new();
    config.with_directory(folder);
    // Without a cache, apps are compiled each time.
    Cache::new(config).ok()
}

/// Defines the functions that apps can import.
fn define_imports(linker: &mut Linker<HostState>) -> wasmtime::Result<()> {
    let mut host = linker.instance(HOST)?;
    host.func_wrap("counter", |mut store, (group, name, amount): (String, String, i64)| {
        let state: &mut HostState = store.data_mut();
        counters::add(&mut state.counters, format!("{group}:{name}"), amount);
        Ok(())
    })?;

    host.func_wrap("status", |mut store, (text,): (String,)| {
        let state: &mut HostState = store.data_mut();
        state.status = Some(text.chars().take(MAX_LINE_BYTES).collect());
        Ok(())
    })?;

    host.func_wrap("log", |mut store, (line,): (String,)| {
        let state: &mut HostState = store.data_mut();
        state.log(line);
        Ok(())
    })
}

/// Converts a module whose functions follow the canonical ABI into a component.
fn of_module(module: &[u8]) -> Result<Vec<u8>, String> {
    let failed = |e: &dyn std::fmt::Display| one_line(&e.to_string());
    let exports = exported(module).map_err(|e| failed(&e))?;
    if !exports.iter().any(|name| name == REQUIRED) {
        return Err(format!("it exports no function {REQUIRED}; see docs/guides/wasm.md"));
    }

    // Build a WIT world that declares only the functions that this module exports.
    let mut wit = String::new();
    for line in WIT.lines() {
        let export = line.trim_start().strip_prefix("export ").and_then(|rest| rest.split(':').next());
        // In WIT, `%` before a name keeps it from being read as a keyword.
        let name = export.map(|name| name.trim_start_matches('%'));
        let is_missing_export = name.is_some_and(|name| !exports.iter().any(|other| other == name));
        if !is_missing_export {
            wit += line;
            wit.push('\n');
        }
    }

    let mut resolve = Resolve::default();
    let package = resolve.push_str("app.wit", &wit).map_err(|e| failed(&e))?;
    let world = resolve.select_world(&[package], Some("app")).map_err(|e| failed(&e))?;
    let mut bytes = module.to_vec();
    let has_canonical_names = false;
    embed_component_metadata(&mut bytes, &resolve, world, StringEncoding::UTF8, has_canonical_names)
        .map_err(|e| failed(&e))?;
    let mut encoder = ComponentEncoder::default();
    encoder.module(&bytes).map_err(|e| failed(&format!("{e:#}")))?;
    encoder.validate(true).encode().map_err(|e| failed(&format!("{e:#}")))
}

/// The names of a module's exports.
fn exported(module: &[u8]) -> Result<Vec<String>, wasmparser::BinaryReaderError> {
    let mut names = Vec::new();
    for payload in wasmparser::Parser::new(0).parse_all(module) {
        if let wasmparser::Payload::ExportSection(exports) = payload? {
            for export in exports {
                names.push(export?.name.to_string());
            }
        }
    }
    Ok(names)
}

/// Joins a message into one line and truncates it, since compiler errors can be long.
pub(super) fn one_line(text: &str) -> String {
    const MAX_BYTES: usize = 500;
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let end = text.floor_char_boundary(MAX_BYTES);
    if end < text.len() { format!("{}…", &text[..end]) } else { text }
}

/// A thread that increments an engine's epoch once per tick. wasmtime uses the epoch to enforce the time limit of
/// calls.
struct Clock {
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Clock {
    fn begin(engine: Engine) -> std::io::Result<Self> {
        let should_stop = Arc::new(AtomicBool::new(false));
        let thread_should_stop = should_stop.clone();
        let tick_until_stopped = move || {
            while !thread_should_stop.load(Ordering::Relaxed) {
                std::thread::sleep(TICK);
                engine.increment_epoch();
            }
        };
        let thread = std::thread::Builder::new().name("wasm-clock".into()).spawn(tick_until_stopped)?;
        Ok(Self { should_stop, thread: Some(thread) })
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
