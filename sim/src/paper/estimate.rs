//! Implements `gristmill-sim plan`, which estimates how long a job takes on a given cluster, how much data it moves,
//! and what the loss of a worker costs.

use super::model::{Kill, Machines, RunResult, TASK_SECONDS, Work, run};

/// Largest number of simulated maps. Larger jobs are simulated with fewer but larger maps.
const MAX_MAPS: f64 = 20_000.0;
/// Largest number of reduce tasks of a job.
const MAX_REDUCES: u32 = 10_000;
/// Limit for maps times workers, which is the number of segment locations sent in a run. It bounds the time that a
/// simulation takes.
const MAX_SEGMENT_PLACES: f64 = 30e6;
const MEGABYTES_PER_GIGABIT: f64 = 125.0;

/// A job and the cluster that runs it.
#[derive(Debug, Clone, PartialEq)]
pub struct PlannedJob {
    /// Bytes of input.
    pub input: u64,
    pub workers: u32,
    /// Slots per worker.
    pub slots: u32,
    /// `wordcount`, `grep` or `sort`.
    pub app: String,
    /// Reduce tasks; 0: one per slot, at most 10,000.
    pub reducers: u32,
    /// Bytes of input per map task.
    pub split: u64,
    /// Speed of a machine's link, in gigabits per second.
    pub nic_gbps: f64,
    /// Disk bandwidth of a machine for reads and writes together, in megabytes per second.
    pub disk_mbps: f64,
    /// Map speed of a slot, in megabytes per second; 0: the app's default.
    pub map_mbps: f64,
}

/// Assumed performance of an app. `map` and `reduce` (which includes sorting) are megabytes per second on one core.
/// `shuffled` and `written` are the bytes of segments and of output per byte of input.
struct App {
    map: f64,
    reduce: f64,
    shuffled: f64,
    written: f64,
}

fn app(name: &str) -> Result<App, String> {
    match name {
        "wordcount" => Ok(App { map: 200.0, reduce: 100.0, shuffled: 0.02, written: 0.01 }),
        "grep" => Ok(App { map: 800.0, reduce: 200.0, shuffled: 0.0001, written: 0.0001 }),
        "sort" => Ok(App { map: 150.0, reduce: 100.0, shuffled: 1.0, written: 1.0 }),
        _ => Err(format!("unknown app '{name}'; choose wordcount, grep or sort")),
    }
}

/// Parses a size in bytes: `10TB`, `1.5GiB`, `500 MB`, `7`.
///
/// # Errors
/// A one-line message if the text is not a valid size.
pub fn size(text: &str) -> Result<u64, String> {
    let number: String = text.trim().chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
    let unit = text.trim()[number.len()..].trim();
    const UNITS: [(&str, f64); 10] = [
        ("", 1.0),
        ("B", 1.0),
        ("KB", 1e3),
        ("MB", 1e6),
        ("GB", 1e9),
        ("TB", 1e12),
        ("PB", 1e15),
        ("MiB", 1048576.0),
        ("GiB", 1073741824.0),
        ("TiB", 1099511627776.0),
    ];
    let bytes = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).map(|(_, bytes)| bytes);
    let (Ok(number), Some(bytes)) = (number.parse::<f64>(), bytes) else {
        return Err(format!("'{text}' is not a size; write it as 10TB, 500GB or 1GiB"));
    };

    let size = number * bytes;
    if (1.0..1e18).contains(&size) {
        Ok(size as u64)
    } else {
        Err(format!("'{text}' is not between 1 byte and 1,000 PB"))
    }
}

/// Simulates the job and prints the answer.
///
/// # Errors
/// A one-line message if the job is invalid or would take too long.
pub fn estimate(job: &PlannedJob) -> Result<(), String> {
    let (machines, work, notes) = model(job)?;
    let seed = 1;
    let result = run(&machines, &work, None, seed);
    if result.total == 0.0 {
        return Err("the job would take longer than a day; choose more workers or less input".into());
    }

    let total_if_killed = |at: f64| run(&machines, &work, Some(Kill { at, workers: 1 }), seed).total;
    // Losing a worker costs most when the last map is done: it then holds the most output that is still needed.
    let mid_shuffle = (result.mapped + result.fetched) / 2.0;
    let worst = total_if_killed(result.mapped).max(total_if_killed(mid_shuffle));
    print!("{}", answer(job, &work, &result, worst, &notes));
    Ok(())
}

fn answer(job: &PlannedJob, work: &Work, result: &RunResult, worst: f64, notes: &[String]) -> String {
    let gb = |mb: f64| format!("{:.1} GB", mb / 1000.0);
    let mut text = format!(
        "{} of {} on {} workers of {} slots: {} maps, {} reducers\n",
        job.app,
        gb(work.input),
        job.workers,
        job.slots,
        work.maps,
        work.reduces
    );
    text += &format!("time: {} in all; maps done after {}, ", time(result.total), time(result.mapped));
    text += &format!("segments fetched after {}\n", time(result.fetched.max(result.mapped)));
    text += &format!("traffic: {} read from the store, ", gb(work.input));
    text += &format!("{} shuffled, {} written, ", gb(work.input * work.shuffled), gb(work.input * work.written));
    text += &format!("{} over the network\n", gb(result.network));
    let more = (worst - result.total).max(0.0);
    text += &format!(
        "losing a worker at the worst moment costs {} more ({:.0} %)\n",
        time(more),
        more / result.total * 100.0
    );
    for note in notes {
        text += &format!("{note}\n");
    }
    text
}

fn time(seconds: f64) -> String {
    if seconds < 120.0 {
        format!("{seconds:.1} s")
    } else if seconds < 7_200.0 {
        format!("{:.1} min", seconds / 60.0)
    } else {
        format!("{:.1} h", seconds / 3600.0)
    }
}

fn model(job: &PlannedJob) -> Result<(Machines, Work, Vec<String>), String> {
    let app = app(&job.app)?;
    let bounds = [
        ("--workers", f64::from(job.workers), 1.0, 10_000.0),
        ("--slots", f64::from(job.slots), 1.0, 1024.0),
        ("--split", job.split as f64, 1e5, 1e12),
        ("--nic", job.nic_gbps, 0.001, 10_000.0),
        ("--disk", job.disk_mbps, 1.0, 1e6),
        ("--reducers", f64::from(job.reducers), 0.0, f64::from(MAX_REDUCES)),
        ("--map-speed", job.map_mbps, 0.0, 1e6),
    ];
    for (flag, value, low, high) in bounds {
        if !(low..=high).contains(&value) {
            return Err(format!("{flag} must be between {low} and {high}, not {value}"));
        }
    }

    let slots = job.workers.saturating_mul(job.slots);
    let reduces = if job.reducers == 0 { slots.min(MAX_REDUCES) } else { job.reducers };
    let input = job.input as f64 / 1e6;
    let wanted = (job.input as f64 / job.split as f64).ceil().max(1.0);
    let affordable_maps = MAX_MAPS.min(MAX_SEGMENT_PLACES / f64::from(job.workers));
    let one_map_per_slot = MAX_MAPS.min(f64::from(slots));
    let maps = wanted.min(affordable_maps.max(one_map_per_slot));
    let map_mbps = if job.map_mbps > 0.0 { job.map_mbps } else { app.map };

    let mut notes = vec![format!(
        "assumed: inputs and output in a store, links of {} Gb/s, disks of {} MB/s, slots that map {} MB/s and reduce {} MB/s; per byte of input, {} bytes of segments and {} bytes of output",
        job.nic_gbps, job.disk_mbps, map_mbps, app.reduce, app.shuffled, app.written
    )];
    if maps < wanted {
        notes.push(format!("simulated with {maps:.0} larger maps instead of {wanted:.0}"));
    }

    let nic = job.nic_gbps * MEGABYTES_PER_GIGABIT;
    let machines = Machines {
        count: job.workers,
        slots: job.slots,
        disk: job.disk_mbps,
        nic,
        core: nic * f64::from(job.workers),
        map: map_mbps,
        spill: 1.0,
        fetch: nic,
        sort: app.reduce,
        write: nic,
        local: false,
        copies: 1,
        start: 0.1,
        ramp: 0.0,
        task: TASK_SECONDS,
        spread: 0.05,
        bad: 0.0,
        badness: 1.0,
    };

    let work = Work { input, maps: maps as u32, reduces, shuffled: app.shuffled, written: app.written, backups: true };
    Ok((machines, work, notes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> PlannedJob {
        PlannedJob {
            input: 1_000_000_000_000,
            workers: 20,
            slots: 8,
            app: "sort".into(),
            reducers: 0,
            split: 64 << 20,
            nic_gbps: 10.0,
            disk_mbps: 1000.0,
            map_mbps: 0.0,
        }
    }

    #[test]
    fn sizes_are_parsed() {
        assert_eq!(size("10TB"), Ok(10_000_000_000_000));
        assert_eq!(size("1.5 GiB"), Ok(1_610_612_736));
        assert_eq!(size("7"), Ok(7));
        for bad in ["", "TB", "10XB", "-1GB", "0", "1e9", "1.2.3MB", "9999999PB"] {
            assert!(size(bad).unwrap_err().contains(bad), "{bad}");
        }
    }

    #[test]
    fn invalid_jobs_are_rejected_and_large_ones_scaled_down() {
        let of = |change: fn(&mut PlannedJob)| {
            let mut job = job();
            change(&mut job);
            model(&job).unwrap_err()
        };
        assert!(of(|q| q.app = "wrodcount".into()).contains("'wrodcount'"));
        assert!(of(|q| q.workers = 0).contains("--workers must be between 1 and 10000, not 0"));
        assert!(of(|q| q.split = 1).contains("--split"));
        let (_, work, notes) = model(&PlannedJob { input: 100_000_000_000_000, ..job() }).unwrap();
        assert!(work.maps == 20_000 && notes[1].contains("instead of 1490117"), "{notes:?}");
    }

    #[test]
    fn more_workers_are_faster_and_a_lost_worker_costs_time() {
        let total = |workers| {
            let (machines, work, _) = model(&PlannedJob { workers, input: 200_000_000_000, ..job() }).unwrap();
            (run(&machines, &work, None, 1), machines, work)
        };
        let (few, machines, work) = total(10);
        assert!(total(20).0.total < few.total * 0.7);
        let killed = run(&machines, &work, Some(Kill { at: few.mapped, workers: 1 }), 1).total;
        assert!(killed > few.total, "{killed} and {}", few.total);
        // Input, segments and output each cross the network once.
        assert!((few.network / 600_000.0 - 1.0).abs() < 0.05, "{}", few.network);
    }
}
