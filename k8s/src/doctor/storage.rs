//! Provisioners whose volumes only one node can write. The names are the `provisioner` values of a StorageClass, from the documentation
//! of each driver.

/// Matched as suffixes of a provisioner's name, because some installations prefix the name with their namespace.
const SINGLE_NODE: [&str; 11] = [
    "ebs.csi.aws.com",
    "disk.csi.azure.com",
    "pd.csi.storage.gke.io",
    "cinder.csi.openstack.org",
    "dobs.csi.digitalocean.com",
    "csi.hetzner.cloud",
    "linodebs.csi.linode.com",
    "rancher.io/local-path",
    "k8s.io/minikube-hostpath",
    "rbd.csi.ceph.com",
    "topolvm.io",
];

/// Whether only one node can write the volumes of this provisioner. False for unknown provisioners.
pub(super) fn is_single_node(provisioner: &str) -> bool {
    let is_suffix = |name: &&str| match provisioner.strip_suffix(*name) {
        Some(namespace) => namespace.is_empty() || namespace.ends_with('.'),
        None => false,
    };
    SINGLE_NODE.iter().any(is_suffix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn provisioners_match_by_the_end_of_their_name() {
        for (provisioner, wanted) in [
            ("disk.csi.azure.com", true),
            ("rook-ceph.rbd.csi.ceph.com", true),
            ("rancher.io/local-path", true),
            ("rook-ceph.cephfs.csi.ceph.com", false),
            // With this provisioner, volumes are created by hand and can be of any kind.
            ("kubernetes.io/no-provisioner", false),
            ("notdisk.csi.azure.com", false),
            ("disk.csi.azure.comx", false),
            ("", false),
        ] {
            assert_eq!(is_single_node(provisioner), wanted, "{provisioner}");
        }
    }
}
