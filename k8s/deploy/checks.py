"""Checks of the chart. Run k8s/deploy/check, which installs Helm and the Python packages that they need.

Each check is a function that yields one line for each problem. `--self-test` adds the defects of broken.py to copies of the chart, at
least one for each check, and fails unless the check reports them.
"""

import argparse
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator

import kubernetes_validate
import yaml
from broken import BROKEN

HERE = pathlib.Path(__file__).resolve().parent
RELEASE, NAMESPACE = "gristmill", "gristmill"
# Number of supported Kubernetes versions, from the newest: as many as upstream maintains.
VERSIONS = 3
# Kinds of the Prometheus operator. kubernetes-validate has no schemas for them.
FOREIGN = {"monitoring.coreos.com/v1/ServiceMonitor", "monitoring.coreos.com/v1/PrometheusRule"}
CLUSTER_WIDE = {"Namespace", "ClusterRoleBinding", "CustomResourceDefinition"}

# Values that must be rejected, and a part of the expected error.
REFUSED = [
    (["masters.replicas=2"], "masters/replicas"),
    (["masters.replicas=0"], "masters/replicas"),
    (["master.replicas=3"], "additional properties 'master'"),
    (["masters.replica=3"], "additional properties 'replica'"),
    (["pools.Spot.min=0"], "invalid propertyName"),
    (["pools.a-name-that-is-too-long.min=0"], "invalid propertyName"),
    (["pools.default.mni=1"], "pools/default"),
    (["pools.default.min=-1"], "pools/default"),
    (["pools.default.resources.limits.memory=64Mi"], "memory 2GiB is above the container's limit of 64Mi"),
    (["poolDefaults.memory=4.3GB"], "memory 4.3GB is above the container's limit of 4Gi"),
    (["pools.default.slots=0"], "pools/default"),
    (["pools.default.processes=always"], "pools/default"),
    (["pools.default.sandbox=off"], "pools/default"),
    (["pools.default.idle=5 minutes"], "pools/default"),
    (["pools.default.min=5", "pools.default.max=4"], "min 5 is larger than max 4"),
    (["poolDefaults.memory=lots"], "poolDefaults/memory"),
    (["poolDefaults.podLabels.gristmill\\.dev/pool=x"], "invalid propertyName"),
    (["poolDefaults.extraArgs[0]=serve"], "extraArgs"),
    (["store.url=http://bucket"], "store/url"),
    (["store.url=s3://"], "store/url"),
    (["store.volume.size=-1Gi"], "store/volume/size"),
    (["store.env.aws_region=x"], "invalid propertyName"),
    (["image.digest=sha256:abc"], "image/digest"),
    (["image.repository=gristmill:latest"], "image/repository"),
    (["user.uid=0"], "user/uid"),
    (["service.type=ExternalName"], "service/type"),
    (["service.port=70000"], "service/port"),
    (["ingress.enabled=true"], "ingress/hosts"),
    (["networkPolicy.apiServer.ports=null"], "networkPolicy/apiServer"),
    (["tls.enabled=false"], "set tls.nodeSecret"),
    (["serviceMonitor.enabled=true", "metrics.enabled=false"], "serviceMonitor.enabled needs metrics.enabled"),
    (["fullnameOverride=a-name-that-is-much-too-long-for-pods"], "fullnameOverride"),
    (["tests.prefix=/abs"], "tests/prefix"),
]


# libyaml's parser is ten times as fast, but not every PyYAML includes it.
LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


def document(text):
    return yaml.load(text, Loader=LOADER)


def documents(text):
    return yaml.load_all(text, Loader=LOADER)


class Tools:
    """Runs Helm on a chart. Caches what it renders."""

    def __init__(self, folder, chart):
        self.folder, self.chart = folder, chart
        self._rendered = {}

    def helm(self, *arguments):
        with tempfile.TemporaryDirectory() as home:
            environment = {"PATH": os.environ["PATH"], "HOME": home}
            command = [str(self.folder / "helm"), *arguments]
            return subprocess.run(command, capture_output=True, text=True, env=environment, timeout=120, check=False)

    def template(self, *arguments, release=RELEASE):
        return self.helm("template", release, str(self.chart), "--namespace", NAMESPACE, *arguments)

    def text(self, *arguments):
        """The rendered chart. Raises Failed if Helm fails."""
        if arguments not in self._rendered:
            done = self.template(*arguments)
            if done.returncode:
                raise Failed(done.stderr.strip())
            self._rendered[arguments] = done.stdout
        return self._rendered[arguments]

    def cases(self):
        """Helm arguments of each rendering that is checked, by name: one for each file in ci/, and the plain manifests."""
        values = sorted(self.chart.glob("ci/*-values.yaml"))
        cases = {path.name.removesuffix("-values.yaml"): ("--values", str(path)) for path in values}
        return cases | {"manifests": ("--set", "plain=true")}

    def objects(self):
        """All objects of all renderings, each with a description of its place for messages."""
        for case, arguments in self.cases().items():
            for one in documents(self.text(*arguments)):
                if one:
                    yield f"{case}: {one.get('kind')}/{one.get('metadata', {}).get('name')}", one


class Failed(Exception):
    """A step that a check depends on failed."""


class LeftOut(Exception):
    """A check is skipped because a tool or a program is missing."""


def versions():
    known = kubernetes_validate.utils.all_versions()
    newest = []
    for version in reversed(known):
        short = ".".join(version.split(".")[:2])
        if short not in newest:
            newest.append(short)
    return newest[:VERSIONS]


def pools(one):
    """Name and text of each pool file, if the object is the ConfigMap of pools."""
    if one["kind"] == "ConfigMap" and one["metadata"]["name"].endswith("-pools"):
        for name, text in one["data"].items():
            yield name, text


def as_pod(name, template):
    """The pod that a master creates from a pool's template."""
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name.removesuffix(".yaml"), **template["metadata"]}}
    return {**pod, "spec": {"hostname": name.removesuffix(".yaml"), **template["spec"]}}


def pods(tools):
    """The specs of all pods and pod templates, each with a description of its place for messages."""
    for where, one in tools.objects():
        if one["kind"] == "Pod":
            yield where, one["spec"]
        elif "template" in one.get("spec", {}):
            yield where, one["spec"]["template"]["spec"]
        for name, text in pools(one):
            yield f"{where}: pool {name}", document(text)["template"]["spec"]


def containers(spec):
    for key in ("initContainers", "containers", "ephemeralContainers"):
        yield from spec.get(key) or []


# ---- The checks.


def lint(tools):
    """helm lint --strict accepts each values file"""
    for case, arguments in tools.cases().items():
        done = tools.helm("lint", "--strict", str(tools.chart), *arguments)
        if done.returncode:
            yield f"{case}: {done.stdout.strip()} {done.stderr.strip()}"


def renders(tools):
    """helm template renders each values file for each Kubernetes version"""
    for case, arguments in tools.cases().items():
        for version in versions():
            done = tools.template("--kube-version", version, *arguments)
            if done.returncode:
                yield f"{case}, Kubernetes {version}: {done.stderr.strip()}"
            elif not any(documents(done.stdout)):
                yield f"{case}, Kubernetes {version}: nothing was rendered"
    done = tools.template(release="a-release-of-twenty-six-le")
    if done.returncode == 0 or "more than 24" not in done.stderr:
        yield "a release name that is too long is accepted"


def refuses(tools):
    """values.schema.json and the templates reject invalid values"""
    for values, why in REFUSED:
        done = tools.template(*(part for value in values for part in ("--set", value)))
        said = done.stderr.replace("(root).", "")
        # Helm 4 separates the parts of a value's path with slashes, Helm 3 with dots.
        if done.returncode == 0:
            yield f"{' '.join(values)} is accepted"
        elif why not in said and why.replace("/", ".") not in said:
            yield f"{' '.join(values)} is rejected, but not with '{why}': {done.stderr.strip()}"


def derived(tools: Tools) -> Iterator[str]:
    """what follows from other values: requests from limits, the limit of scratch, the store's port; a pool restarts no master"""
    values = "store.url=s3://b,store.env.AWS_ALLOW_HTTP=true,store.env.AWS_ENDPOINT_URL=http://minio:9000/"
    pool = "pools.default.resources.limits.memory=2Gi,pools.default.scratch.size=1G"
    before, after = ([one for one in documents(tools.text("--set", them)) if one] for them in (values, f"{values},{pool}"))
    if [one for one in before if one["kind"] == "StatefulSet"] != [one for one in after if one["kind"] == "StatefulSet"]:
        yield "a changed pool changes the StatefulSet"
    worker = next(document(text) for one in after for _, text in pools(one))["template"]["spec"]["containers"][0]
    if worker["resources"]["requests"]["memory"] != "2Gi":
        yield f"the requests are {worker['resources']['requests']}"
    for name, value in [("AWS_ALLOW_HTTP", "true"), ("GRISTMILL_SCRATCH", "900000000")]:
        if {"name": name, "value": value} not in worker["env"]:
            yield f"workers lack {name}={value}"
    for one in after:
        if one["kind"] == "NetworkPolicy" and one["metadata"]["name"].endswith(("-masters", "-workers")):
            if all(port["port"] != 9000 for rule in one["spec"]["egress"] for port in rule.get("ports", [])):
                yield f"{one['metadata']['name']} cannot reach the store's endpoint"


def commented(tools):
    """every value has a comment above it that names its default"""
    lines = (tools.chart / "values.yaml").read_text().splitlines()
    for number, line in enumerate(lines):
        found = re.match(r" *([A-Za-z]+):( [^&]*)?$", line)
        # Kubernetes defines the contents of resources.
        if not found or found[1] in ("requests", "limits", "resources"):
            continue
        above = []
        while number and lines[number - 1].lstrip().startswith("#"):
            number -= 1
            above.append(lines[number])
        value = (found[2] or "").strip()
        if not above and value:
            yield f"values.yaml: {found[1]} has no comment: {line.strip()}"
        elif value and "default" not in " ".join(above).lower():
            yield f"values.yaml: {found[1]} does not say its default: {line.strip()}"


def known(tools):
    """every value is in the schema"""
    schema = json.loads((tools.chart / "values.schema.json").read_text())
    values = document((tools.chart / "values.yaml").read_text())

    def resolve(part):
        if "allOf" in part:
            part = part["allOf"][0]
        if "$ref" in part:
            part = schema["definitions"][part["$ref"].rsplit("/", 1)[1]]
        return part

    def walk(value, part, path):
        part = resolve(part)
        if not isinstance(value, dict) or "properties" not in part:
            return
        if part.get("additionalProperties") is not False:
            yield f"{path or 'the schema'} accepts unknown values: additionalProperties is not false"
        for name in part["properties"]:
            if name not in value and path not in ("", "/poolDefaults/image", "/init/resources") and "resources" not in path:
                yield f"{path}/{name} is in the schema but not in values.yaml"
        for name, inner in value.items():
            if name not in part["properties"]:
                yield f"{path}/{name} is not in the schema"
            else:
                yield from walk(inner, part["properties"][name], f"{path}/{name}")

    yield from walk(values, schema, "")


def valid(tools):
    """every object matches the strict schema of each Kubernetes version"""
    skipped = {}
    for version in versions():
        for where, one in tools.objects():
            kind = f"{one['apiVersion']}/{one['kind']}"
            if kind in FOREIGN:
                skipped[where] = kind
                continue
            yield from validated(f"{where}, Kubernetes {version}", one, version)
            for name, text in pools(one):
                pod = as_pod(name, document(text)["template"])
                yield from validated(f"{where}: pool {name}, Kubernetes {version}", pod, version)
        for path in sorted(tools.chart.glob("crds/*.yaml")):
            for one in documents(path.read_text()):
                yield from validated(f"{path.name}, Kubernetes {version}", one, version)
    for where, kind in skipped.items():
        print(f"    {where} is skipped: upstream has no schema for {kind}")


def validated(where, one, version):
    try:
        kubernetes_validate.validate(one, version, strict=True)
    except kubernetes_validate.ValidationError as e:
        path = ".".join(str(part) for part in e.path)
        yield f"{where}: {path}: {e.message}"
    except kubernetes_validate.SchemaNotFoundError as e:
        yield f"{where}: {e.message}"


# Allowed values of the enumerations that the chart uses, from the Kubernetes API reference. Upstream's schemas accept any string there.
WORDS = {
    "podManagementPolicy": {"OrderedReady", "Parallel"},
    "restartPolicy": {"Always", "OnFailure", "Never"},
    "imagePullPolicy": {"Always", "IfNotPresent", "Never"},
    "policyTypes": {"Ingress", "Egress"},
    "protocol": {"TCP", "UDP", "SCTP"},
    "scheme": {"HTTP", "HTTPS", "http", "https"},
    "accessModes": {"ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany", "ReadWriteOncePod"},
    "whenUnsatisfiable": {"DoNotSchedule", "ScheduleAnyway"},
    "whenDeleted": {"Retain", "Delete"},
    "whenScaled": {"Retain", "Delete"},
    "pathType": {"Exact", "Prefix", "ImplementationSpecific"},
    "fsGroupChangePolicy": {"OnRootMismatch", "Always"},
    "effect": {"NoSchedule", "PreferNoSchedule", "NoExecute"},
    "operator": {"In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt", "Equal"},
    "verbs": {"get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"},
}


def words(tools):
    """enumerated fields have values that Kubernetes accepts"""

    def walk(value, where):
        if isinstance(value, list):
            for one in value:
                yield from walk(one, where)
        elif isinstance(value, dict):
            for key, one in value.items():
                said = [one] if isinstance(one, str) else one if isinstance(one, list) else []
                if key in WORDS:
                    yield from (f"{where}: {key} {word}" for word in said if word not in WORDS[key])
                yield from walk(one, where)

    for where, one in tools.objects():
        yield from walk(one, where)
        for name, text in pools(one):
            yield from walk(document(text), f"{where}: pool {name}")


def restricted(tools):
    """every pod passes Pod Security `restricted`"""
    # The rules of Kubernetes' "Pod Security Standards". Each message names the field.
    volumes = {"configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "persistentVolumeClaim", "projected", "secret"}
    for where, spec in pods(tools):
        security = spec.get("securityContext", {})
        both = [("pod", security)] + [(c["name"], c.get("securityContext", {})) for c in containers(spec)]
        for field in ("hostNetwork", "hostPID", "hostIPC"):
            if spec.get(field):
                yield f"{where}: spec.{field}"
        if security.get("sysctls"):
            yield f"{where}: spec.securityContext.sysctls"
        for name, of in both:
            if of.get("windowsOptions", {}).get("hostProcess"):
                yield f"{where}: {name}: securityContext.windowsOptions.hostProcess"
            if of.get("seLinuxOptions"):
                yield f"{where}: {name}: securityContext.seLinuxOptions"
            if of.get("appArmorProfile", {}).get("type", "RuntimeDefault") not in ("RuntimeDefault", "Localhost"):
                yield f"{where}: {name}: securityContext.appArmorProfile.type"
            if of.get("runAsUser") == 0:
                yield f"{where}: {name}: securityContext.runAsUser is 0"
            if of.get("runAsNonRoot", security.get("runAsNonRoot")) is not True:
                yield f"{where}: {name}: securityContext.runAsNonRoot is not true"
            seccomp = of.get("seccompProfile", security.get("seccompProfile", {})).get("type")
            if seccomp not in ("RuntimeDefault", "Localhost"):
                yield f"{where}: {name}: securityContext.seccompProfile.type is {seccomp}"
        for volume in spec.get("volumes", []):
            for kind in set(volume) - {"name"} - volumes:
                yield f"{where}: spec.volumes {volume['name']} is a {kind}"
        for one in containers(spec):
            of = one.get("securityContext", {})
            if of.get("privileged"):
                yield f"{where}: {one['name']}: securityContext.privileged"
            if of.get("procMount", "Default") != "Default":
                yield f"{where}: {one['name']}: securityContext.procMount"
            if of.get("allowPrivilegeEscalation") is not False:
                yield f"{where}: {one['name']}: securityContext.allowPrivilegeEscalation is not false"
            capabilities = of.get("capabilities", {})
            if "ALL" not in capabilities.get("drop", []):
                yield f"{where}: {one['name']}: securityContext.capabilities.drop lacks ALL"
            if set(capabilities.get("add", [])) - {"NET_BIND_SERVICE"}:
                yield f"{where}: {one['name']}: securityContext.capabilities.add"
            if any(port.get("hostPort") for port in one.get("ports", [])):
                yield f"{where}: {one['name']}: ports.hostPort"
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                for action in ("httpGet", "tcpSocket"):
                    if one.get(probe, {}).get(action, {}).get("host"):
                        yield f"{where}: {one['name']}: {probe}.{action}.host"


def bounded(tools):
    """every pod has resource limits, writes only to volumes with a size limit, and mounts no token automatically"""
    for where, spec in pods(tools):
        if spec.get("automountServiceAccountToken") is not False:
            yield f"{where}: spec.automountServiceAccountToken is not false"
        if spec.get("enableServiceLinks") is not False:
            yield f"{where}: spec.enableServiceLinks is not false: Kubernetes would set variables GRISTMILL_…"
        for volume in spec.get("volumes", []):
            if "emptyDir" in volume and not volume["emptyDir"].get("sizeLimit"):
                yield f"{where}: spec.volumes {volume['name']} has no sizeLimit"
        names = [volume["name"] for volume in spec.get("volumes", [])]
        mounted = {mount["name"] for one in containers(spec) for mount in one.get("volumeMounts", [])}
        # The pods of a StatefulSet also have the volumes of its volumeClaimTemplates.
        claims = {"data"} if "StatefulSet" in where else set()
        for name in mounted - set(names) - claims:
            yield f"{where}: mounts volume {name}, which does not exist"
        for name in set(names) - mounted:
            yield f"{where}: no container mounts the volume {name}"
        if len(names) != len(set(names)):
            yield f"{where}: two volumes have the same name"
        for one in containers(spec):
            if one.get("securityContext", {}).get("readOnlyRootFilesystem") is not True:
                yield f"{where}: {one['name']}: securityContext.readOnlyRootFilesystem is not true"
            paths = [mount["mountPath"] for mount in one.get("volumeMounts", [])]
            if len(paths) != len(set(paths)):
                yield f"{where}: {one['name']}: two volumes are mounted at the same path"
            resources = one.get("resources", {})
            for kind, name in [("requests", "cpu"), *((k, n) for k in ("requests", "limits") for n in ("memory", "ephemeral-storage"))]:
                if not resources.get(kind, {}).get(name):
                    yield f"{where}: {one['name']}: resources.{kind} lacks {name}"


def fits(tools):
    """references between objects match: selectors, Services, ports, Secrets and pool files"""
    for case, arguments in tools.cases().items():
        objects = [one for one in documents(tools.text(*arguments)) if one]
        yield from (f"{case}: {what}" for what in agreed(objects))


def agreed(objects):
    seen = set()
    for one in objects:
        key = one["kind"], one["metadata"]["name"]
        if key in seen:
            yield f"{key[0]}/{key[1]} is defined twice"
        seen.add(key)
        namespace = one["metadata"].get("namespace")
        if (one["kind"] in CLUSTER_WIDE) != (namespace is None) or namespace not in (None, NAMESPACE):
            yield f"{key[0]}/{key[1]} is in the namespace {namespace}"
    master = next(one for one in objects if one["kind"] == "StatefulSet")
    name, spec = master["metadata"]["name"], master["spec"]
    labels = spec["template"]["metadata"]["labels"]
    worker = {**labels, "app.kubernetes.io/component": "worker"}
    selectors = {"Service": lambda s: s["selector"], "PodDisruptionBudget": lambda s: s["selector"]["matchLabels"]}
    for one in objects:
        if one["kind"] in selectors:
            selector = selectors[one["kind"]](one["spec"])
            wanted = worker if one["metadata"]["name"].endswith("-workers") else labels
            if not selector.items() <= wanted.items():
                yield f"{one['kind']}/{one['metadata']['name']} selects no pod: {selector}"
    if spec["serviceName"] != f"{name}-masters" or ("Service", f"{name}-masters") not in seen:
        yield f"Service {name}-masters is missing, which gives the masters their names"
    arguments = spec["template"]["spec"]["containers"][0]["args"]
    flags = dict(argument.removeprefix("--").split("=", 1) for argument in arguments if "=" in argument)
    listed = next(one for one in objects if one["kind"] == "ConfigMap" and one["metadata"]["name"] == f"{name}-masters")
    peers = listed["data"]["peers"].replace(f".{NAMESPACE}.svc", ".$(POD_NAMESPACE).svc").split(",")
    if len(peers) != spec["replicas"] or flags["advertise"].replace("$(POD_NAME)", f"{name}-0") != peers[0]:
        yield f"--peers {peers} does not list {spec['replicas']} masters with the addresses of --advertise"
    files = next((list(pools(one)) for one in objects if list(pools(one))), [])
    if bool(files) != ("pools" in flags):
        yield "masters must have the flag --pools exactly if there are pools"
    for pool, text in files:
        yield from (f"pool {pool}: {what}" for what in pool_agreed(pool, text, name, seen))
    yield from watched(objects, spec["template"]["spec"], files)
    # Every mounted Secret must be supplied by the user or created by the init job. That job's Role lists the Secrets that it creates.
    made = {n for one in objects if one["kind"] == "Role" for rule in one["rules"] for n in rule.get("resourceNames", [])}
    used = {v["secret"]["secretName"] for v in spec["template"]["spec"]["volumes"] if "secret" in v}
    used |= {v["secret"]["secretName"] for _, t in files for v in document(t)["template"]["spec"]["volumes"] if "secret" in v}
    for secret in used:
        if secret.startswith(f"{name}-") and secret not in made:
            yield f"the Secret {secret} is used but never created"


def watched(objects, master, files):
    """Checks that each Service port leads to a port on which the pods' program listens, and that network policies admit it."""
    pods_of = {"master": [master], "worker": [document(text)["template"]["spec"] for _, text in files]}
    told = {port["name"]: one for one in objects if one["kind"] == "Service" for port in one["spec"]["ports"]}
    for one in objects:
        if one["kind"] == "ServiceMonitor" and any(end["port"] not in told for end in one["spec"]["endpoints"]):
            yield f"ServiceMonitor/{one['metadata']['name']} reads a port that no Service has"
        if one["kind"] != "Service":
            continue
        component = one["spec"]["selector"]["app.kubernetes.io/component"]
        for port in one["spec"]["ports"]:
            for pod in pods_of[component]:
                ports = {p["name"]: p["containerPort"] for p in pod["containers"][0]["ports"]}
                flag = "--metrics=" if port["name"] == "metrics" else "--listen="
                listens = [a.rsplit(":", 1)[1] for a in pod["containers"][0]["args"] if a.startswith(flag)]
                if [str(ports.get(port["targetPort"]))] != listens:
                    yield f"Service/{one['metadata']['name']}: no {component} listens on the target of port {port['name']}"
        allowed = [p for p in objects if p["kind"] == "NetworkPolicy" and p["metadata"]["name"] == one["metadata"]["name"]]
        let_in = {port["port"] for policy in allowed for rule in policy["spec"]["ingress"] for port in rule["ports"]}
        for port in one["spec"]["ports"]:
            if allowed and port["port"] not in let_in:
                yield f"Service/{one['metadata']['name']}: no NetworkPolicy allows port {port['port']}"


def pool_agreed(pool, text, name, seen):
    # YAML 1.1 and 1.2 read these words differently. Helm uses 1.1, and the program 1.2.
    for line in text.splitlines():
        if re.search(r":\s+(0[0-7]+|yes|no|on|off)\s*$", line, re.IGNORECASE):
            yield f"'{line.strip()}' has another meaning in YAML 1.2"
    of = document(text)
    keys = {"min", "max", "idle", "pending", "startWithin", "capabilities", "template"}
    if set(of) - {"reserved", "priority"} != keys:
        yield f"missing or unexpected fields: {sorted(set(of) ^ keys)}"
    spec = of["template"]["spec"]
    if [one["name"] for one in spec["containers"]] != ["worker"]:
        yield "its container is not named worker"
    if spec.get("restartPolicy") != "Never":
        yield "the kubelet restarts its pods: restartPolicy is not Never"
    if ("Service", spec.get("subdomain")) not in seen:
        yield f"Service {spec.get('subdomain')} is missing, which gives the workers their names"
    env = {one["name"] for one in spec["containers"][0].get("env", [])}
    if env & {"POD_NAME", "POD_UID", "POD_IP", "POD_NAMESPACE"}:
        yield "it sets environment variables that masters set"
    if any("serviceAccountToken" in source for v in spec["volumes"] for source in v.get("projected", {}).get("sources", [])):
        yield "its pods have an API token"


def least(tools):
    """the Roles grant exactly the rights that k8s/access.md explains"""
    page = HERE.parent / "access.md"
    rows = re.findall(r"^\| ([a-z-]+) \| `([a-z./0-9]*)` \| `([a-z/`, ]+)` \| ([a-z, ]+) \|", page.read_text(), re.MULTILINE)
    told = {(who, group, r, verb) for who, group, resources, verbs in rows for r in resources.split("`, `") for verb in verbs.split(", ")}
    given = set()
    for where, one in tools.objects():
        if one["kind"] == "ClusterRole":
            yield f"{where}: this object must not exist"
        if one["kind"] == "ClusterRoleBinding" and one["roleRef"]["name"] != "system:auth-delegator":
            yield f"{where}: binds to {one['roleRef']['name']}"
        if one["kind"] == "Role":
            who = one["metadata"]["name"].rsplit("-", 1)[1]
            for rule in one["rules"]:
                for group in rule["apiGroups"]:
                    given |= {(who, group or "core", r, v) for r in rule["resources"] for v in rule["verbs"]}
    for right in sorted(given - told):
        yield f"{' '.join(right)}: granted, but access.md does not say why"
    for right in sorted(told - given):
        yield f"{' '.join(right)}: in access.md, but not granted"


HEADER = """\
# Gristmill without Helm. `gristmill k8s manifests` prints this with your namespace, image, number of masters and store.
# Generated by `k8s/deploy/check --write` from the chart, with its default values and plain=true. Do not edit.
"""


def manifests(tools):
    text = tools.text("--set", "plain=true")
    text = re.sub(r"^# Source: .*\n", "", text, flags=re.MULTILINE)
    return HEADER + re.sub(r"\n+---\n", "\n---\n", text).rstrip() + "\n"


def embedded(tools):
    """manifests.yaml equals the rendered chart, and has no labels or annotations of Helm"""
    path = HERE / "manifests.yaml"
    if not path.exists() or path.read_text() != manifests(tools):
        yield "manifests.yaml differs from the rendered chart: run k8s/deploy/check --write"
    for number, line in enumerate(manifests(tools).splitlines()):
        if re.search(r"helm\.sh|managed-by", line):
            yield f"manifests.yaml:{number + 1}: {line.strip()}"


def definition(tools):
    """crd.yaml and the chart's copy of it are equal"""
    chart, beside = tools.chart / "crds/mapreducejobs.yaml", HERE / "crd.yaml"
    if chart.read_bytes() != beside.read_bytes():
        yield "k8s/deploy/crd.yaml and chart/crds/mapreducejobs.yaml differ: copy the first over the second"


def alerts(tools):
    """promtool accepts all alerts, and each has a test, a description and an action"""
    rules = document((tools.chart / "alerts.yaml").read_text())
    tests = (HERE / "alerts.test.yaml").read_text()
    metrics = (HERE.parents[1] / "docs/reference/metrics.md").read_text()
    for rule in (rule for group in rules["groups"] for rule in group["rules"]):
        name = rule["alert"]
        if f'alertname="{name}"' not in tests:
            yield f"{name}: alerts.test.yaml has no test in which it fires"
        for annotation in ("summary", "description", "action"):
            if not rule["annotations"].get(annotation):
                yield f"{name} has no {annotation}"
        for metric in set(re.findall(r"gristmill_[a-z_]+", rule["expr"])):
            if f"`{re.sub('_(bucket|count|sum)$', '', metric)}`" not in metrics:
                yield f"{name}: docs/reference/metrics.md lacks {metric}"
    for one in (one for _, one in tools.objects() if one["kind"] == "PrometheusRule"):
        if one["spec"] != rules:
            yield "the PrometheusRule differs from alerts.yaml"
    promtool = shutil.which("promtool")
    if not promtool:
        if os.environ.get("CI"):
            yield "promtool is not installed"
            return
        raise LeftOut("promtool is not installed; Debian's package prometheus has it")
    with tempfile.TemporaryDirectory() as scratch:
        # The tests refer to the rules by a relative path.
        shutil.copytree(tools.chart, pathlib.Path(scratch) / "chart")
        (pathlib.Path(scratch) / "alerts.test.yaml").write_text(tests)
        for arguments in (["check", "rules", "chart/alerts.yaml"], ["test", "rules", "alerts.test.yaml"]):
            done = subprocess.run([promtool, *arguments], cwd=scratch, capture_output=True, text=True, timeout=120, check=False)
            if done.returncode:
                yield f"promtool {' '.join(arguments)}: {done.stdout.strip()} {done.stderr.strip()}"


def supported(tools):
    """k8s/README.md and Chart.yaml name the same lowest Kubernetes version, which is not above the checked ones"""
    oldest = versions()[-1]
    least = re.search(r">=1\.(\d+)", document((tools.chart / "Chart.yaml").read_text())["kubeVersion"])
    if f"1.{least[1]} or newer" not in (HERE.parent / "README.md").read_text():
        yield f"README.md does not say that 1.{least[1]} or newer is needed"
    if int(least[1]) > int(oldest.split(".")[1]):
        yield f"Chart.yaml rejects {oldest}"


def flags(tools):
    """the program has all flags that pods pass to it"""
    program = os.environ.get("GRISTMILL")
    if not program:
        raise LeftOut("GRISTMILL is not set to the program")
    helps = {}
    for where, spec in pods(tools):
        for one in containers(spec):
            arguments = one.get("args", [])
            words = [a for a in arguments if not a.startswith("-")]
            command = tuple(words[:2] if words[0] in ("k8s", "cluster", "data", "submit") else words[:1])
            if command not in helps:
                done = subprocess.run([program, *command, "--help"], capture_output=True, text=True, timeout=60, check=False)
                helps[command] = done.stdout
                if done.returncode:
                    yield f"{where}: `{' '.join(command)}` is not a command: {done.stderr.strip()}"
            has = set(re.findall(r"--[a-z0-9-]+", helps[command]))
            for argument in arguments:
                flag = argument.split("=", 1)[0]
                if flag.startswith("--") and flag not in has:
                    yield f"{where}: `{' '.join(command)}` has no flag {flag}"


CHECKS = [
    lint,
    renders,
    refuses,
    derived,
    commented,
    known,
    valid,
    words,
    restricted,
    bounded,
    fits,
    least,
    supported,
    alerts,
    embedded,
    definition,
    flags,
]


def run(tools, checks=CHECKS, quiet=False):
    """Runs checks and prints their results. Returns the names of the failed and of the skipped ones."""
    failed, left_out = [], []
    for check in checks:
        wrong, said = [], "ok"
        try:
            wrong = list(check(tools))
        except LeftOut as e:
            left_out.append(check.__name__)
            said = f"left out, {e}"
        except Failed as e:
            wrong = [str(e)]
        except Exception as e:  # A broken chart can cause any error.
            wrong = [f"{type(e).__name__}: {e}"]
        if wrong:
            failed.append(check.__name__)
            said = "FAILED"
        if not quiet:
            print(f"{check.__name__}: {check.__doc__}: {said}", flush=True)
            for line in wrong[:20]:
                print(f"    {line}")
            if len(wrong) > 20:
                print(f"    and {len(wrong) - 20} more")
    return failed, left_out


def self_test(folder):
    missed = 0
    for file, old, new, names in BROKEN:
        checks = [globals()[name] for name in names]
        with tempfile.TemporaryDirectory() as scratch:
            chart = pathlib.Path(scratch) / "gristmill"
            shutil.copytree(HERE / "chart", chart)
            path = chart / file
            if old is None:
                path.parent.mkdir(exist_ok=True)
                path.write_text(new)
            else:
                text = path.read_text()
                if old not in text:
                    print(f"{file} does not contain '{old.strip()}', which broken.py replaces: FAILED")
                    missed += 1
                    continue
                path.write_text(text.replace(old, new))
            told, _ = run(Tools(folder, chart), checks, quiet=True)
            silent = [check.__name__ for check in checks if check.__name__ not in told]
            missed += bool(silent)
            what = f"{file}: {(old or '').strip()!r} -> {new.strip()!r}"
            print(f"{what}: {', '.join(c.__name__ for c in checks)}: {'FAILED' if silent else 'detected'}", flush=True)
            for name in silent:
                print(f"    {name} did not detect the defect")
    print(f"{len(BROKEN) - missed} passed, {missed} failed")
    return missed


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--tools", type=pathlib.Path, required=True)
    parser.add_argument("--write", action="store_true", help="write manifests.yaml anew")
    parser.add_argument("--self-test", action="store_true", help="see that each check notices what is broken")
    parser.add_argument("--package", metavar="DIR", help="write the chart's archive to this folder, if all checks pass")
    given = parser.parse_args()
    folder = given.tools.resolve()
    tools = Tools(folder, HERE / "chart")
    if given.self_test:
        sys.exit(1 if self_test(folder) else 0)
    helm = tools.helm("version", "--short")
    kubectl = subprocess.run([folder / "kubectl", "version", "--client"], capture_output=True, text=True, check=False)
    print(f"Helm {helm.stdout.strip()}; kubectl {kubectl.stdout.splitlines()[0] if kubectl.stdout else 'does not run'}")
    print(f"Kubernetes {', '.join(versions())}, of the {len(kubernetes_validate.utils.all_versions())} with known schemas")
    if helm.returncode or kubectl.returncode:
        sys.exit("check: the layer's programs do not run")
    if given.write:
        (HERE / "manifests.yaml").write_text(manifests(tools))
    failed, left_out = run(tools)
    print(f"{len(CHECKS) - len(failed) - len(left_out)} passed, {len(failed)} failed, {len(left_out)} skipped", flush=True)
    if failed:
        sys.exit(f"check: failed: {', '.join(failed)}")
    if given.package and (done := tools.helm("package", str(tools.chart), "--destination", given.package)).returncode:
        sys.exit(f"check: {done.stderr.strip()}")


if __name__ == "__main__":
    main()
