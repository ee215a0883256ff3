//! Valid and invalid pool files, and reading them from a folder.

use super::*;

const GOOD: &str = "
min: 1
max: 10
idle: 5m
pending: 10
startWithin: 10m
capabilities: [python, gpu, python]
template:
  metadata: {labels: {}, annotations: {}}
  spec:
    containers:
      - name: worker
        image: gristmill:0.1.0
        args: [worker, --slots=2]
        resources: {limits: {memory: 4Gi, cpu: 2}}
    volumes:
      - {name: scratch, emptyDir: {}}
      - {name: tls, secret: {secretName: s, defaultMode: 288}}
";

fn error_text(change: impl Fn(String) -> String) -> String {
    parse("default", &change(GOOD.to_string())).expect_err("the pool is invalid")
}

#[test]
fn files_define_pools_with_defaults() {
    let file = parse("default", GOOD).expect("the pool is valid");
    let expected = Pool {
        name: "default".into(),
        min: 1,
        max: 10,
        idle: Duration::from_secs(300),
        pending: 10,
        start_within: Duration::from_secs(600),
        slots: 2,
        capabilities: vec!["gpu".into(), "python".into(), "pool:default".into()],
        generation: file.pool.generation,
        priority: 0,
        runs_programs: false,
    };
    assert_eq!(file.pool, expected);
    let least = "max: 3\nslots: 4\ntemplate: {spec: {containers: [{name: worker, image: i}]}}";
    let pool = parse("a", least).expect("all other fields have defaults").pool;
    assert_eq!((pool.min, pool.max, pool.pending, pool.slots), (0, 3, 10, 4));
    assert_eq!((pool.idle, pool.start_within), (Duration::from_secs(300), Duration::from_secs(600)));
}

#[test]
fn the_generation_changes_only_with_the_pods() {
    let of = |text: &str| parse("default", text).expect("the pool is valid").pool.generation;
    let same = of(GOOD);
    for (from, to) in [
        ("min: 1", "min: 2"),
        ("max: 10", "max: 12"),
        ("idle: 5m", "idle: 6m"),
        ("pending: 10", "pending: 3"),
        ("startWithin: 10m", "startWithin: 1h30m"),
        ("[python, gpu, python]", "[gpu, python]"),
        ("{memory: 4Gi, cpu: 2}", "{cpu: \"2\", memory: 4Gi}"),
    ] {
        assert!(GOOD.contains(from));
        assert_eq!(of(&GOOD.replace(from, to)), same, "{to}");
    }
    for (from, to) in [
        ("gristmill:0.1.0", "gristmill:0.1.1"),
        ("--slots=2", "--slots=3"),
        ("[python, gpu, python]", "[python]"),
        ("4Gi", "5Gi"),
    ] {
        assert!(GOOD.contains(from));
        assert_ne!(of(&GOOD.replace(from, to)), same, "{to}");
    }
}

#[test]
fn errors_name_the_invalid_field() {
    for (from, to, says) in [
        ("min: 1", "min: 11", "min: 11 is larger than max, 10"),
        ("max: 10", "max: 10001", "max: 10001 is not between 0 and 10000"),
        ("max: 10", "max: -1", "max: -1"),
        ("max: 10", "", "missing field `max`"),
        ("pending: 10", "pending: 0", "pending: 0 is not between 1 and 1000"),
        ("idle: 5m", "idle: 300", "idle: \"300\" is not a duration; write it as 90s, 5m or 1h30m"),
        ("idle: 5m", "idle: 0s", "idle: 0s is not between 1 s and"),
        ("startWithin: 10m", "startWithin: 2d", "startWithin: 2d is not between 5 s and 86400 s"),
        ("startWithin: 10m", "startwithin: 10m", "unknown field `startwithin`"),
        ("[worker, --slots=2]", "[worker]", "slots is missing"),
        ("min: 1", "min: 1\nslots: 3", "slots: 3 differs from --slots=2 in the template's arguments"),
        ("--slots=2", "--slots=2000", "slots: 2000 is not between 1 and 1024"),
        ("python, gpu, python", "''", "capabilities: at most 16 words"),
        ("image: gristmill:0.1.0", "imagee: gristmill:0.1.0", "template.spec.containers[0].imagee: unknown field"),
        ("secretName: s", "secretName: [s]", "template.spec.volumes[1].secret.secretName: invalid type: sequence"),
        ("emptyDir: {}", "emptydir: {sizeLimit: 1Gi}", "template.spec.volumes[0].emptydir: unknown field"),
        ("name: worker", "name: other", "template.spec.containers needs one container named worker"),
    ] {
        assert!(GOOD.contains(from), "{from}");
        let error = error_text(|text| text.replace(from, to));
        assert!(error.contains(says) && !error.contains('\n'), "{to}: {error}");
    }
    assert!(parse("Default", GOOD).is_err() && parse("-a", GOOD).is_err() && parse(&"a".repeat(33), GOOD).is_err());
    assert!(!error_text(|_| "a: [".into()).contains('\n'));
}

#[test]
fn durations_are_parsed_with_their_units() {
    let any = (Duration::ZERO, Duration::MAX);
    for (text, seconds) in [("90s", 90), ("5m", 300), ("1h30m", 5_400), ("1d2h3m4s", 93_784), ("0s", 0)] {
        assert_eq!(duration("idle", text, any), Ok(Duration::from_secs(seconds)), "{text}");
    }
    for text in ["", "5", "m", "5m5", "5s1m", "5m5m", "-5m", "1mo", "99999999999999999999s", "9999999999999999999d"] {
        assert!(duration("idle", text, any).is_err(), "{text}");
    }
}

#[test]
fn pools_are_read_from_a_mounted_configmap() {
    let folder = tempfile::tempdir().expect("the folder can be created");
    let data = folder.path().join("..2026_01_01");
    std::fs::create_dir(&data).expect("the folder can be created");
    std::fs::write(data.join("default.yaml"), GOOD).expect("the file can be written");
    std::os::unix::fs::symlink("..2026_01_01", folder.path().join("..data")).expect("the link can be created");
    std::os::unix::fs::symlink("..data/default.yaml", folder.path().join("default.yaml"))
        .expect("the link can be created");
    let read = texts(folder.path()).expect("the folder can be read");
    assert_eq!(files(&read).expect("the pool is valid").keys().collect::<Vec<_>>(), ["default"]);
    std::fs::write(data.join("default.yaml"), "max: x").expect("the file can be written");
    let wrong = files(&texts(folder.path()).expect("the folder can be read")).expect_err("the pool is invalid");
    assert!(wrong.starts_with("default.yaml: "), "{wrong}");
    std::fs::write(folder.path().join("notes.txt"), "").expect("the file can be written");
    assert!(texts(folder.path()).expect_err("the file is not a pool").contains("notes.txt is not the file of a pool"));
    std::fs::remove_file(folder.path().join("notes.txt")).expect("the file exists");
    std::fs::write(folder.path().join("big.yaml"), vec![b' '; MAX_FILE_BYTES + 1]).expect("the file can be written");
    assert!(texts(folder.path()).expect_err("the file is too large").contains("big.yaml has more than"));
    std::fs::remove_file(folder.path().join("big.yaml")).expect("the file exists");
    for at in 0..MAX_FILES {
        std::fs::write(folder.path().join(format!("p{at}.yaml")), GOOD).expect("the file can be written");
    }
    assert!(texts(folder.path()).expect_err("there are too many pools").contains("more than 64 pools"));
    assert!(texts(&folder.path().join("none")).is_err());
}
