//! Runs the pages of `k8s` as printed, one after the other in one shell.

use super::harness::{CHART, SMALL};
use super::namespace::{Namespace, name};
use crate::docs::{Shell, follow_in, read};
use crate::program::{Folder, PATIENT};

/// Automates a reader's manual steps: chooses values for a small cluster, fills in placeholders, types passwords, and
/// restarts port forwarding when its pod has ended. Before it removes a worker, it checks that the page Workers offers
/// Remove for that pod too.
const READER: &str = r#"
helm() {
  if [ "$1" = install ]; then set -- "${@/storageClass=longhorn/storageClass=}" -f "$SMALL"; fi
  command helm "$@"
}
kubectl() {
  case "$*" in
    *port-forward*) while sleep 0.2; do command kubectl "${@/#7070/$(cut -d: -f2 <<<localhost:7070):7070}" || :; done ;;
    "apply -f backup.yaml") sed "s/:TAG/:$TAG/" backup.yaml | command kubectl apply -f - ;;
    drain*) command kubectl "${@/#NODE/$NODE}" --pod-selector app.kubernetes.io/instance=gristmill ;;
    *) command kubectl "${@/#NODE/$NODE}" ;;
  esac
}
offers_remove() {
  local site=https://localhost:7070
  local visit=(curl --silent --fail --retry 20 --retry-all-errors --retry-delay 1 --cacert gristmill-ca.pem)
  visit+=(--cookie cookies --cookie-jar cookies --header "Origin: $site")
  "${visit[@]}" --data user=admin --data-urlencode "password=the second password" "$site/ui/login" &&
    "${visit[@]}" --output workers.html "$site/ui/workers" &&
    grep -q "action=\"/ui/workers/$1/remove\"" workers.html
}
gristmill() {
  case "$*" in
    "login admin")
      first=$(kubectl -n gristmill get secret gristmill-admin -o 'go-template={{.data.password | base64decode}}')
      command gristmill "$@" --password-stdin <<<"$first"$'\n'"the second password" ;;
    "worker rm NAME")
      worker=$(command gristmill workers -o name | sed -n 1p)
      offers_remove "$worker" && command gristmill worker rm "$worker" ;;
    *) command gristmill "$@" ;;
  esac
}"#;

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn the_pages_run_as_printed() {
    let namespace = Namespace::absent("gristmill".into(), Folder::new());
    let (mut shell, config) = (Shell::start(PATIENT), std::env::var("KUBECONFIG").unwrap());
    let node = name(namespace.list("nodes").last().unwrap()).to_string();
    let tag = env!("CARGO_PKG_VERSION");
    let setup = format!(
        "export KUBECONFIG={config} SMALL={SMALL} NODE={node} TAG={tag}; mkdir -p k8s/deploy; \
         ln -s {CHART} k8s/deploy{READER}"
    );
    assert_eq!(shell.run(&setup).unwrap().code, Some(0));
    for page in ["README", "images", "pools", "access", "operations", "backup", "troubleshooting", "uninstall"] {
        let page = format!("k8s/{page}.md");
        follow_in(&mut shell, &read(&page)).unwrap_or_else(|why| panic!("{page}:{why}"));
    }
}
