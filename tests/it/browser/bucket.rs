//! The form and the Data pages work as well on a bucket, at a master that does not lead.

use serde_json::Value;

use super::driver::Browser;
use crate::cluster::nodes::{REGISTERED, answered, free_port};
use crate::process::Process;
use crate::program::Folder;
use crate::stores::Emulator;

/// Three masters and a worker, without logins, whose store is in a bucket of MinIO.
struct Cluster {
    // Nodes must end before their folder is deleted.
    nodes: Vec<Process>,
    masters: Vec<String>,
    folder: Folder,
}

impl Cluster {
    fn start() -> Self {
        let mut cluster = Self { nodes: Vec::new(), masters: Vec::new(), folder: Folder::new() };
        for name in ["m1", "m2", "m3"] {
            let join = cluster.masters.first().map(|first| format!("--join {first}")).unwrap_or_default();
            let address = cluster.start_node(name, &format!("master --no-login {join}")).ready();
            cluster.masters.push(address);
        }

        let masters = cluster.masters.join(",");
        let worker = format!("worker --masters {masters} --slots 2 --memory 256MiB --processes isolated");
        cluster.start_node("w", &worker).says(REGISTERED);
        cluster
    }

    fn start_node(&mut self, name: &str, arguments: &str) -> &mut Process {
        let s3 = Emulator::s3();
        let store = s3.url("pages");
        let port = free_port();
        let mut command =
            self.folder.gristmill(&format!("{arguments} --data {name} --store {store} --listen 127.0.0.1:{port}"));
        command.envs(s3.variables(s3.address));

        self.nodes.push(Process::of(command, self.folder.path().join(format!("{name}.log"))));
        self.nodes.last_mut().unwrap()
    }

    fn follower(&self) -> String {
        let status = answered(|| self.folder.run(&format!("cluster status -o json --at {}", self.masters[0])));
        let status: Value = serde_json::from_str(&status.out).unwrap();
        let masters = status["masters"].as_array().unwrap();
        assert_eq!(masters.len(), 3, "{status}");

        let follower = masters.iter().find(|master| master["role"] != "leader").unwrap();
        follower["address"].as_str().unwrap().into()
    }
}

#[test]
#[ignore = "needs MinIO, Chromium and chromedriver"]
fn the_form_and_data_work_on_a_bucket_at_a_follower() {
    let cluster = Cluster::start();
    let at = cluster.follower();
    let page = Browser::at(&at);
    super::form::check(&page, &cluster.folder, &at);
    super::data::check(&page, &cluster.folder, &at);
}
