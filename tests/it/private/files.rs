//! Other accounts of the machine cannot read secrets or users' data.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::cluster::api::http;
use crate::cluster::nodes::{Node, REGISTERED, answered, first_login};
use crate::process::Process;
use crate::program::{COUNTS, Folder, TEXT, ended, folder, program, until};

const ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";
/// Ids that no account of the machine needs to have.
const ANN: u32 = 61_001;
const BO: u32 = 61_002;
const TEAM: u32 = 61_100;

fn mode(path: impl AsRef<Path>) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

fn chmod(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// A path, and all that is below it. A running node may remove any of them.
fn tree(path: &Path) -> Vec<(PathBuf, fs::Metadata)> {
    let mut found = Vec::from_iter(fs::symlink_metadata(path).map(|metadata| (path.to_path_buf(), metadata)));
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        found.extend(tree(&entry.path()));
    }
    found
}

/// The files and folders at and below a path whose mode has any of these bits.
fn with_bits(path: &Path, bits: u32) -> Vec<PathBuf> {
    let found = tree(path).into_iter().filter(|(_, metadata)| metadata.mode() & bits != 0);
    found.map(|(path, _)| path).collect()
}

/// The different modes of the files below a folder.
fn file_modes(folder: &Path) -> Vec<u32> {
    let files = tree(folder).into_iter().filter(|(_, metadata)| metadata.is_file());
    let modes: BTreeSet<_> = files.map(|(_, metadata)| metadata.mode() & 0o7777).collect();
    Vec::from_iter(modes)
}

fn chmod_files(folder: &Path, mode: u32) {
    for (path, metadata) in tree(folder) {
        if metadata.is_file() {
            chmod(path, mode);
        }
    }
}

/// An ACL that gives the owner all rights, `user` these rights, and nobody else any.
fn acl_for(user: u32, rights: u16) -> Vec<u8> {
    let no_id = u32::MAX;
    let entries = [(1_u16, rights | 6, no_id), (2, rights, user), (4, 0, no_id), (16, rights, no_id), (32, 0, no_id)];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, rights, id) in entries {
        acl.extend(tag.to_le_bytes());
        acl.extend(rights.to_le_bytes());
        acl.extend(id.to_le_bytes());
    }
    acl
}

fn acl_of(path: impl AsRef<Path>, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 256];
    let len = getxattr(path.as_ref(), name, &mut value).ok()?;
    Some(value[..len].to_vec())
}

fn succeeds(folder: &Folder, arguments: &str) {
    let done = answered(|| folder.run(arguments));
    assert_eq!(done.code, Some(0), "{arguments}: {done:?}");
}

#[test]
fn a_node_keeps_its_files_and_its_first_password_private() {
    let f = folder();
    let store = f.path().join("store");
    fs::create_dir(&store).unwrap();
    chmod(&store, 0o755);
    let node = Node::start(&f, "serve", "data", "--password-cost 8KiB,1");
    until("the first user", || node.has_said("the first user is admin"));
    assert!(node.has_said("whose password is in data/admin-password"));
    let password = f.read("data/admin-password");
    assert!(!node.has_said(password.trim()));

    let at = format!("--at {}", node.address);
    first_login(&f, &at, password.trim());
    succeeds(&f, &format!("data put in.txt ann/in.txt {at}"));
    succeeds(&f, &format!("submit wordcount ann/in.txt -o ann/out {at}"));
    succeeds(&f, &format!("cluster backup {at}"));

    // The user has made the store's folder, so its mode stays.
    assert_eq!(with_bits(&store, 0o077), [store]);
    assert_eq!(mode(&node.data), 0o700);
    assert_eq!(mode(node.data.join("admin-password")), 0o600);

    // What is downloaded over a file keeps its mode.
    chmod(f.file("copy.txt", "old"), 0o640);
    succeeds(&f, &format!("data get ann/in.txt copy.txt --overwrite {at}"));
    assert_eq!((f.read("copy.txt").as_str(), mode(f.path().join("copy.txt"))), (TEXT, 0o640));

    let jobs: serde_json::Value = serde_json::from_str(&f.out(&format!("jobs -o json {at}"))).unwrap();
    let job = jobs[0]["id"].as_str().unwrap();
    succeeds(&f, &format!("debug-task {job} map 0 --keep task {at}"));
    assert_eq!(mode(f.path().join("task")), 0o700);
    assert_eq!(mode(f.path().join("task/input-00000")), 0o600);
}

#[test]
fn a_store_of_an_earlier_release_is_closed_except_to_its_group() {
    // The store's mode before and after, that of the cluster's own folder, and that of a new part.
    let cases = [(0o755, 0o700, 0o700, 0o600), (0o2755, 0o2750, 0o2700, 0o640), (0o2775, 0o2770, 0o2770, 0o640)];
    for (before, after, reserved, new_file) in cases {
        let f = folder();
        f.file("store/ann/in.txt", TEXT);
        for name in ["store", "store/.gristmill", "data"] {
            fs::create_dir_all(f.path().join(name)).unwrap();
            chmod(f.path().join(name), before);
        }

        let node = Node::start(&f, "serve", "data", "");
        let submit = format!("submit wordcount ann/in.txt -o ann/out --overwrite --at {}", node.address);
        succeeds(&f, &submit);
        let modes = ["store", "data", "store/.gristmill"].map(|name| mode(f.path().join(name)));
        assert_eq!(modes, [after, after, reserved], "{before:o}");
        // Whether the group may write it also depends on the umask.
        assert_eq!(mode(f.path().join("store/ann/out/part-00000")) & !0o020, new_file, "{before:o}");

        let out = f.path().join("store/ann/out");
        chmod(&out, 0o700);
        chmod_files(&out, 0o600);
        succeeds(&f, &submit);
        assert_eq!((mode(&out), file_modes(&out)), (0o700, vec![0o600]), "{before:o}");
    }
}

#[test]
fn an_overwrite_keeps_the_modes_of_an_output_and_hides_its_staged_parts() {
    let f = folder();
    let out = f.path().join("out");
    f.out("run wordcount in.txt -o out");
    for (folder_mode, file_mode) in [(0o700, 0o644), (0o755, 0o600), (0o2750, 0o440)] {
        chmod(&out, folder_mode);
        chmod_files(&out, file_mode);
        let mut job = f.start("run wordcount - -o out --overwrite --reducers 3");
        job.feed(TEXT);
        until("the hidden folder", || !f.hidden().is_empty());
        assert_eq!(mode(f.path().join(&f.hidden()[0])) & 0o077, 0);

        assert_eq!(job.wait().code, Some(0));
        assert_eq!((mode(&out), file_modes(&out)), (folder_mode, vec![file_mode]));
    }
}

#[test]
#[ignore = "needs root, and a file system with ACLs"]
fn an_overwrite_and_an_append_keep_owner_group_and_acl() {
    let f = folder();
    // New files here would be open to bo.
    setxattr(f.path(), DEFAULT_ACL, &acl_for(BO, 5), XattrFlags::empty()).unwrap();
    f.file("more.txt", "rye\n");
    for (name, again) in [("out", "--overwrite"), ("table", "--append")] {
        let out = f.path().join(name);
        f.out(&format!("run wordcount in.txt -o {name} {again}"));
        rustix::fs::removexattr(&out, DEFAULT_ACL).unwrap();
        let acl = |metadata: &fs::Metadata| acl_for(ANN, if metadata.is_dir() { 5 } else { 4 });
        for (path, metadata) in tree(&out) {
            chown(&path, Some(ANN), Some(TEAM)).unwrap();
            setxattr(&path, ACL, &acl(&metadata), XattrFlags::empty()).unwrap();
        }

        f.out(&format!("run wordcount more.txt -o {name} {again}"));
        assert!(f.out(&format!("cat {name}")).contains("rye"));
        assert_eq!(acl_of(&out, DEFAULT_ACL), None);
        for (path, metadata) in tree(&out) {
            let got = (metadata.uid(), metadata.gid(), acl_of(&path, ACL));
            assert_eq!(got, (ANN, TEAM, Some(acl(&metadata))), "{}", path.display());
        }
    }
}

/// Runs the program as `user`, in the group `group` alone and with umask 002.
fn as_user(f: &Folder, user: u32, group: u32, arguments: &str) -> Command {
    // Other accounts may be unable to reach the program where it was built.
    let copy = f.path().join("gristmill");
    if !copy.exists() {
        chmod(f.path(), 0o777);
        fs::hard_link(program(), &copy).or_else(|_| fs::copy(program(), &copy).map(drop)).unwrap();
    }

    let mut command = f.command("sh");
    command.arg("-c").arg(format!("umask 002; exec ./gristmill {arguments}")).uid(user).gid(group);
    command
}

#[test]
#[ignore = "needs root"]
fn nodes_of_two_accounts_share_a_store_through_its_group() {
    let f = folder();
    let store = f.path().join("store");
    fs::create_dir(&store).unwrap();
    chown(&store, None, Some(TEAM)).unwrap();
    chmod(&store, 0o2770);
    let node = |user: u32, role: &str| {
        let command = as_user(&f, user, TEAM, &format!("{role} --data {user} --store store --listen 127.0.0.1:0"));
        Process::of(command, f.path().join(format!("{user}.log")))
    };

    let mut master = node(ANN, "master --no-login");
    let at = master.ready();
    let mut worker = node(BO, &format!("worker --masters {at}"));
    worker.says(REGISTERED);
    succeeds(&f, &format!("data put in.txt in.txt --at {at}"));
    for flags in ["-o out", "-o out --overwrite", "-o table --append"] {
        succeeds(&f, &format!("submit wordcount in.txt {flags} --at {at}"));
    }
    assert_eq!(f.read("store/out/part-00000"), COUNTS);
    assert_eq!(with_bits(&store, 0o007), [] as [PathBuf; 0]);
}

#[test]
#[ignore = "needs root"]
fn a_group_that_cannot_be_kept_passes_its_rights_to_no_other() {
    let f = folder();
    let out = f.path().join("out");
    f.out("run wordcount in.txt -o out");
    for (path, metadata) in tree(&out) {
        chown(&path, Some(ANN), Some(TEAM)).unwrap();
        chmod(&path, if metadata.is_dir() { 0o750 } else { 0o640 });
    }

    let done = ended(as_user(&f, ANN, ANN, "run wordcount in.txt -o out --overwrite").output().unwrap());
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_eq!((mode(&out), file_modes(&out)), (0o700, vec![0o600]));
}

#[test]
fn a_copy_of_hadoop_keeps_the_mode_of_the_file_that_it_replaces() {
    let f = folder();
    let target = f.file("copy.txt", "old");
    chmod(&target, 0o600);
    let mut put = f.gristmill(&format!("hadoop fs -put -f in.txt file://{}", target.display()));
    put.env_remove("GRISTMILL_HDFS").env("XDG_DATA_HOME", f.path().join("share"));
    assert_eq!(ended(put.output().unwrap()).code, Some(0));
    assert_eq!((f.read("copy.txt").as_str(), mode(&target)), (TEXT, 0o600));
    assert_eq!(mode(f.path().join("share/gristmill/hdfs")), 0o700);
}

#[test]
fn every_route_of_a_local_page_needs_its_token() {
    let f = folder();
    rustix::fs::mknodat(rustix::fs::CWD, f.path().join("pipe"), rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
    let _writer = fs::File::options().read(true).write(true).open(f.path().join("pipe")).unwrap();
    let mut run = Process::start(&f, "run", "run wordcount pipe -o salaries --ui");
    until("the page's address", || run.said().split_once("http://").is_some_and(|(_, rest)| rest.contains('\n')));
    let said = run.said();
    let url = said.split("http://").nth(1).and_then(|rest| rest.lines().next()).unwrap();
    let (at, with_token) = url.split_at(url.find('/').unwrap());

    let mut stream = TcpStream::connect(at).unwrap();
    write!(stream, "GET {with_token} HTTP/1.0\r\nHost: {at}\r\n\r\n").unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    assert!(page.contains("salaries"), "{page}");
    let cookie = page.split("set-cookie: ").nth(1).and_then(|rest| rest.split(';').next()).unwrap();

    let (cookie_name, _) = cookie.split_once('=').unwrap();
    let wrong_cookie = format!("Cookie: {cookie_name}=\r\n");
    for path in ["/", "/ui/", "/live", "/ui/assets/1/style.css", "/other", "/?token=", "/live?token=0"] {
        for headers in ["", &wrong_cookie] {
            let (code, body) = http(at, "GET", path, headers, "");
            assert!(code == 403 && body.contains("needs a token"), "{path}: {code} {body}");
        }
    }
    for path in ["/", "/ui/", "/ui/assets/1/style.css"] {
        let (code, _) = http(at, "GET", path, &format!("Cookie: other=1; {cookie}\r\n"), "");
        assert_eq!(code, 200, "{path}");
    }
    run.kill();
}
