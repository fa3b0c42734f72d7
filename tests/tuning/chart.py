"""chart.py ARCHIVE: installs, upgrades and removes the Helm chart, and runs its pods from that image.

etcd, the API server, the controllers and the scheduler are real, and the namespace enforces the
`restricted` standard. This script stands in for the kubelet and for DNS: it runs each scheduled pod
in a network namespace, with the pod's arguments, variables, volumes and readiness probe. It applies
no resource limits, and no Prometheus operator runs. A pod with another image never starts.
"""

import base64
import http.client
import itertools
import json
import os
import re
import secrets
import shutil
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from containers import Container, Image, isolate, redis, run, wait_until

CHART = Path(__file__).resolve().parents[2] / "tuning/helm"
NAMESPACE, RELEASE, NAME = "caches", "shop", "shop-ringlane"
ZONES = ["a", "b", "c"]
# Addresses for documentation, inside the test's network namespace.
SUBNET = "192.0.2"
GATEWAY = f"{SUBNET}.1"
KEYS = [f"key:{number}" for number in range(200)]
# Seconds for which a Service still sends clients to a pod that is no longer ready.
ENDPOINT_LAG = 2
EVERY_FEATURE = [
    *["persistence.enabled=true", "persistence.writeAheadLog=true", "tls.existingSecret=certificate"],
    *["monitoring.serviceMonitor=true", "monitoring.rules=true", "minReadySeconds=1"],
    *["settings.memory=64MiB", "settings.cores=1"],
]
CONTROLLERS = "statefulset,serviceaccount,persistentvolume-binder,disruption,endpointslice,garbagecollector"


def kubectl(*arguments, given=None):
    return run("kubectl", f"--namespace={NAMESPACE}", *arguments, input=given and json.dumps(given))


def create(kind, name, version="v1", labels=None, **fields):
    metadata = {"name": name, "labels": labels or {}}
    kubectl("create", "-f-", given={"apiVersion": version, "kind": kind, "metadata": metadata, **fields})


class ControlPlane:
    def __init__(self, work):
        self.work, self.token = work, secrets.token_hex(16)
        self.certificate, self.key = work / "tls.crt", work / "tls.key"
        run(
            *["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test"],
            *["-addext", "subjectAltName=IP:127.0.0.1,DNS:ringlane", "-out", self.certificate, "-keyout", self.key],
            stderr=subprocess.DEVNULL,
        )
        self.tls = ssl.create_default_context(cafile=self.certificate)
        (work / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        self.start("etcd", f"--data-dir={work}/etcd")
        self.start(
            *["kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1"],
            *[f"--advertise-address={GATEWAY}", "--service-cluster-ip-range=198.51.100.0/24"],
            *[f"--tls-cert-file={self.certificate}", f"--tls-private-key-file={self.key}"],
            *[f"--service-account-key-file={self.key}", f"--service-account-signing-key-file={self.key}"],
            *["--service-account-issuer=test", f"--token-auth-file={work}/tokens", "--authorization-mode=RBAC"],
            # No kubelet reports the nodes as ready, and no controller removes finalizers of volumes.
            "--disable-admission-plugins=TaintNodesByCondition,StorageObjectInUseProtection",
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        config = os.environ["KUBECONFIG"] = str(work / "kubeconfig")
        os.environ["HOME"] = str(work)
        server = ["--server=https://127.0.0.1:6443", f"--certificate-authority={self.certificate}"]
        run("kubectl", "config", "set-cluster", "test", *server)
        run("kubectl", "config", "set-credentials", "admin", f"--token={self.token}")
        run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin")
        run("kubectl", "config", "use-context", "test")
        wait_until(self.is_ready, "the API server is ready", 180)
        common = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
        self.start("kube-scheduler", *common)

    def start(self, *command):
        with (self.work / f"{command[0]}.log").open("w") as log:
            subprocess.Popen(command, stdout=log, stderr=log)

    def request(self, method, path, body=None):
        connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=self.tls, timeout=60)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        connection.request(method, path, body and json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read()

    def is_ready(self):
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def call(self, method, resource, body=None, group="api/v1"):
        return self.request(method, f"/{group}/namespaces/{NAMESPACE}/{resource}", body)

    def get(self, resource, group="api/v1"):
        status, body = self.call("GET", resource, group=group)
        assert status == 200, body
        return json.loads(body)

    def secret(self, name):
        return {key: base64.b64decode(value).decode() for key, value in self.get(f"secrets/{name}")["data"].items()}


def serve_dns(plane, server):
    """Resolves the names of headless services to their ready endpoints."""
    while True:
        query, client = server.recvfrom(512)
        end, labels = 12, []
        while query[end]:
            labels.append(query[end + 1 : end + 1 + query[end]].decode())
            end += 1 + query[end]
        addresses = []
        if query[end + 1 : end + 3] == b"\0\1" and labels[1:] == [NAMESPACE, "svc", "cluster", "local"]:
            resource = f"endpointslices?labelSelector=kubernetes.io/service-name={labels[0]}"
            for part in plane.get(resource, "apis/discovery.k8s.io/v1")["items"]:
                addresses += [it["addresses"][0] for it in part["endpoints"] or [] if it["conditions"]["ready"]]
        reply = query[:2] + struct.pack("!5H", 0x8180, 1, len(addresses), 0, 0) + query[12 : end + 5]
        for address in addresses:
            reply += struct.pack("!3HIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(address)
        server.sendto(reply, client)


def fetch(address, port, path, headers=None):
    connection = http.client.HTTPConnection(address, port, timeout=5)
    try:
        connection.request("GET", path, headers=headers or {})
        response = connection.getresponse()
        return response.status, response.read().decode()
    except OSError:
        return None, ""


class Pod:
    """A running pod. Each gets a new address, as on most clusters."""

    numbers = itertools.count(10)

    def __init__(self, kubelet, pod):
        number = next(self.numbers)
        self.name, self.address = pod["metadata"]["name"], f"{SUBNET}.{number}"
        self.is_ready, self.is_stopping, self.signal_at = None, False, None
        (self.spec,) = pod["spec"]["containers"]
        assert self.spec["image"] == kubelet.image.name
        assert pod["spec"]["securityContext"]["runAsUser"] == kubelet.image.process["user"]["uid"]
        directory = kubelet.work / f"pod-{number}"
        directory.mkdir()
        (directory / "resolv.conf").write_text(f"nameserver {GATEWAY}\n")
        mounts = ["--ro-bind", directory / "resolv.conf", "/etc/resolv.conf", "--tmpfs", "/etc/ringlane"]
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        for mount in self.spec["volumeMounts"]:
            source = kubelet.volume(volumes[mount["name"]], directory, pod["spec"]["securityContext"]["fsGroup"])
            mounts += ["--ro-bind" if mount.get("readOnly") else "--bind", source, mount["mountPath"]]
        log, network = kubelet.work / f"{self.name}-{number}.log", self.connect(number)
        self.container = Container(kubelet.image, log, self.variables(pod), mounts, self.spec["args"], network)

    def connect(self, number):
        holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        namespace = f"/proc/{holder.pid}/ns/net"
        wait_until(lambda: os.readlink(namespace) != os.readlink("/proc/self/ns/net"), "the pod has a network")
        link, enter = f"pod{number}", ["nsenter", f"--net={namespace}"]
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", str(holder.pid))
        run("ip", "link", "set", link, "master", "pods", "up")
        setup = f"address add {self.address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n"
        run(*enter, "ip", "-batch", "-", input=setup)
        return enter

    def variables(self, pod):
        fields = {f"metadata.labels['{name}']": value for name, value in pod["metadata"]["labels"].items()}
        fields |= {"metadata.name": self.name, "status.podIP": self.address}
        variables = {}
        for entry in self.spec["env"]:
            if "valueFrom" in entry:
                variables[entry["name"]] = fields.get(entry["valueFrom"]["fieldRef"]["fieldPath"], "")
            else:
                variables[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], entry["value"])
        return variables

    def port(self, name):
        return next(port["containerPort"] for port in self.spec["ports"] if port["name"] == name)

    def passes(self, probe):
        target = self.spec[probe]["httpGet"]
        return fetch(self.address, self.port(target["port"]), target["path"])[0] == 200


class Kubelet:
    def __init__(self, plane, image, work):
        self.plane, self.image, self.work, self.pods = plane, image, work, {}
        # The uids of pods whose container does not start again.
        self.crashed = set()

    def volume(self, volume, directory, group):
        if "secret" in volume:
            path = directory / volume["name"]
            path.mkdir()
            for name, content in self.plane.secret(volume["secret"]["secretName"]).items():
                (path / name).write_text(content)
                (path / name).chmod(volume["secret"]["defaultMode"])
        else:
            claim = volume.get("persistentVolumeClaim")
            path = self.work / claim["claimName"] if claim else directory / volume["name"]
            path.mkdir(exist_ok=True)
            os.chown(path, 0, group)
            path.chmod(0o2775)
        return path

    def sync(self):
        """Starts, probes and stops pods as the API server says. Returns the ready ones."""
        for pod in self.plane.get("pods")["items"]:
            uid = pod["metadata"]["uid"]
            if "deletionTimestamp" in pod["metadata"]:
                self.stop(pod["metadata"]["name"], uid)
            elif "nodeName" in pod["spec"] and self.can_run(pod):
                if uid not in self.pods:
                    self.pods[uid] = Pod(self, pod)
                self.probe(self.pods[uid])
        return [pod for pod in self.pods.values() if pod.is_ready]

    def can_run(self, pod):
        return pod["metadata"]["uid"] not in self.crashed and pod["spec"]["containers"][0]["image"] == self.image.name

    def probe(self, pod):
        pod.container.assert_running()
        is_ready = pod.passes("readinessProbe")
        if is_ready != pod.is_ready:
            pod.is_ready = is_ready
            self.report(pod, {"running": {}})

    def report(self, pod, state):
        now = run("date", "--utc", "+%FT%TZ").strip()
        condition = {"type": "Ready", "status": str(pod.is_ready), "lastTransitionTime": now}
        container = {"name": pod.spec["name"], "ready": pod.is_ready, "state": state}
        status = {"phase": "Running", "podIP": pod.address, "podIPs": [{"ip": pod.address}]}
        patch = {"status": status | {"conditions": [condition], "containerStatuses": [container]}}
        code, body = self.plane.call("PATCH", f"pods/{pod.name}/status", patch)
        assert code == 200, body

    def crash(self, name):
        """Kills the pod's node, which stays down until the pod is replaced."""
        (uid,) = (uid for uid, pod in self.pods.items() if pod.name == name)
        pod = self.pods.pop(uid)
        self.crashed.add(uid)
        pod.container.kill()
        pod.is_ready = False
        self.report(pod, {"waiting": {"reason": "CrashLoopBackOff"}})

    def stop(self, name, uid):
        pod = self.pods.get(uid)
        if pod and not pod.is_stopping:
            pod.is_ready, pod.is_stopping = False, True
            pod.signal_at = time.monotonic() + pod.spec["lifecycle"]["preStop"]["sleep"]["seconds"]
        elif pod and pod.signal_at:
            if time.monotonic() >= pod.signal_at:
                pod.signal_at = None
                pod.container.terminate()
        elif not pod or pod.container.process.poll() is not None:
            assert not pod or pod.container.process.returncode == 0, pod.container.log.read_text()
            self.plane.call("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
            self.pods.pop(uid, None)

    def await_ready(self, count=3):
        wait_until(lambda: len(self.sync()) == len(self.pods) == count, f"{count} pods are ready")
        return list(self.pods.values())


def prepare(plane):
    enforced = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ["enforce", "warn"]}
    create("Namespace", NAMESPACE, labels=enforced)
    for zone in ZONES:
        labels = {"topology.kubernetes.io/zone": zone, "kubernetes.io/hostname": f"host-{zone}"}
        create("Node", f"host-{zone}", labels=labels, status={"capacity": {"cpu": "8", "memory": "16Gi", "pods": "9"}})
        volume = {"capacity": {"storage": "8Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
        create("PersistentVolume", f"volume-{zone}", spec=volume)
    # Definitions without a schema stand in for those of the Prometheus operator.
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        names, group = {"kind": kind, "plural": f"{kind.lower()}s"}, "monitoring.coreos.com"
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": names, "versions": versions}
        create("CustomResourceDefinition", f"{names['plural']}.{group}", "apiextensions.k8s.io/v1", spec=spec)
    kubectl("create", "secret", "tls", "certificate", f"--cert={plane.certificate}", f"--key={plane.key}")
    wait_until(lambda: plane.call("GET", "serviceaccounts/default")[0] == 200, "the controllers run")
    ordinary = {"metadata": {"name": "ordinary"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
    status, body = plane.call("POST", "pods", ordinary)
    assert status == 403 and b"restricted" in body, "the standard is not enforced"


def helm_upgrade(values):
    command = ["helm", "upgrade", "--install", f"--namespace={NAMESPACE}", RELEASE, CHART]
    command += [f"--values={value}" if isinstance(value, Path) else f"--set={value}" for value in values]
    return subprocess.run(command, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def helm_apply(*values):
    said = helm_upgrade(values)
    assert said.returncode == 0 and "PodSecurity" not in said.stdout, said.stdout
    return said.stdout


def assert_refused(values, stopped, down):
    said = helm_upgrade(values)
    assert said.returncode != 0, f"the upgrade may stop pod {stopped} while pod {down} is down"
    assert f"would stop {NAME}-{stopped} " in said.stdout and f"Not ready: {NAME}-{down}" in said.stdout, said.stdout


def uninstall(plane, kubelet):
    run("helm", "uninstall", f"--namespace={NAMESPACE}", RELEASE)
    wait_until(lambda: not kubelet.sync() and not plane.get("pods")["items"], "the pods are gone")


def ask(plane, pod, commands):
    tls = plane.tls if "RINGLANE_TLS" in pod.container.variables else None
    login, *replies = redis(pod.address, f"AUTH {plane.secret(NAME)['password']}", *commands, tls=tls)
    assert login == "+OK", login
    return replies


def check_data(plane, pods):
    for pod in pods:
        assert ask(plane, pod, [f"GET {key}" for key in KEYS]) == KEYS, pod.name


def check_install(plane, kubelet):
    notes = helm_apply(*EVERY_FEATURE)
    pods = kubelet.await_ready()
    assert all(pod.passes("startupProbe") and pod.passes("livenessProbe") for pod in pods)
    assert sorted(pod.container.variables["RINGLANE_ZONE"] for pod in pods) == ZONES
    assert redis(pods[0].address, "GET key", tls=plane.tls)[0].startswith("-NOAUTH")
    assert set(ask(plane, pods[0], [f"SET {key} {key}" for key in KEYS])) == {"+OK"}
    check_data(plane, pods)
    code, status = pods[0].container.execute(*re.search(r" exec \S+ -- (.*)", notes)[1].split())
    print(status)
    assert code == 0 and all(pod.name in status for pod in pods)


def check_monitoring(plane, kubelet):
    group = "apis/monitoring.coreos.com/v1"
    monitor = plane.get(f"servicemonitors/{NAME}", group)["spec"]
    selector = ",".join(f"{name}={value}" for name, value in monitor["selector"]["matchLabels"].items())
    (service,) = plane.get(f"services?labelSelector={selector}")["items"]
    (endpoint,) = monitor["endpoints"]
    port = next(port["targetPort"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"])
    sources = [endpoint["basicAuth"][part] for part in ["username", "password"]]
    login = ":".join(plane.secret(source["name"])[source["key"]] for source in sources)
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
    for pod in kubelet.await_ready():
        status, metrics = fetch(pod.address, pod.port(port), endpoint["path"], headers)
        assert status == 200 and "ringlane_cluster_members" in metrics

    rules = plane.get(f"prometheusrules/{NAME}", group)["spec"]
    (kubelet.work / "rules.json").write_text(json.dumps(rules))
    run("promtool", "check", "rules", kubelet.work / "rules.json")
    expressions = " ".join(rule["expr"] for rule in rules["groups"][0]["rules"])
    scope = f'{{namespace="{NAMESPACE}",service="{service["metadata"]["name"]}"'
    assert expressions.count(scope) == len(re.findall(r"\bup\b|ringlane_\w+", expressions)) > 0


def roll(plane, kubelet, *values):
    """Changes a setting, and reads the data while the pods are replaced."""
    secret, old = plane.secret(NAME), set(kubelet.pods)
    helm_apply(*values, "settings.max-entries=1000000")
    assert plane.secret(NAME) == secret
    await_replacement(plane, kubelet, old)


def await_replacement(plane, kubelet, old):
    """No request fails meanwhile, also through a Service that learns late that a pod is stopping."""
    last_ready, counted = {}, []

    def is_replaced():
        ready = kubelet.sync()
        assert len(ready) >= 2, "two nodes are down at once"
        check_data(plane, ready)
        last_ready.update(dict.fromkeys(ready, time.monotonic()))
        for pod, seen in last_ready.items():
            if time.monotonic() < seen + ENDPOINT_LAG:
                counted.extend(ask(plane, pod, ["INCR rolled"] * 20))
        return len(ready) == 3 and old.isdisjoint(kubelet.pods)

    wait_until(is_replaced, "all pods are replaced", 180)
    check_data(plane, kubelet.await_ready())
    first = int(counted[0][1:])
    assert counted == [f":{first + number}" for number in range(len(counted))], [it for it in counted if it[0] != ":"]
    print(f"{len(counted)} increments during the rollout, none failed")


def check_upgrade(plane, kubelet):
    roll(plane, kubelet, *EVERY_FEATURE)


def check_eviction(plane, kubelet):
    def evict(name):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return plane.call("POST", f"pods/{name}/eviction", eviction)[0]

    wait_until(lambda: evict(f"{NAME}-0") == 201, "the budget allows one eviction")
    assert evict(f"{NAME}-1") == 429
    check_data(plane, kubelet.await_ready())


def check_reinstall(plane, kubelet):
    uninstall(plane, kubelet)
    helm_apply(*EVERY_FEATURE)
    check_data(plane, kubelet.await_ready())
    uninstall(plane, kubelet)


def check_never_started(plane, kubelet):
    """An upgrade corrects the image of all pods, which keep their volumes and their secret."""
    helm_apply(*EVERY_FEATURE, "image.repository=misspelt")
    wait_until(lambda: sum("nodeName" in pod["spec"] for pod in plane.get("pods")["items"]) == 3, "pods are scheduled")
    assert not kubelet.sync()
    secret = plane.secret(NAME)
    helm_apply(*EVERY_FEATURE)
    check_data(plane, kubelet.await_ready())
    assert plane.secret(NAME) == secret
    # The new StatefulSet belongs to the release like the old one.
    roll(plane, kubelet, *EVERY_FEATURE)
    uninstall(plane, kubelet)


def check_presets(plane, kubelet):
    """Each preset renders, and the store's keeps a transaction on two keys through a rolling update."""
    for preset in CHART.glob("values-*.yaml"):
        run("helm", "lint", "--strict", CHART, f"--values={preset}", stderr=subprocess.DEVNULL)
    # The keys on the volumes were placed for a sharded store.
    for volume in kubelet.work.glob(f"*-{NAME}-[0-9]/data"):
        shutil.rmtree(volume)
    store = [CHART / "values-store.yaml", "settings.memory=64MiB", "settings.cores=1", "minReadySeconds=1"]
    notes = helm_apply(*store)
    pod = kubelet.await_ready()[0]
    assert set(ask(plane, pod, [f"SET {key} {key}" for key in KEYS])) == {"+OK"}
    assert ask(plane, pod, ["SET from 1", "RENAME from to"]) == ["+OK", "+OK"]
    _, status = pod.container.execute(*re.search(r" exec \S+ -- (.*)", notes)[1].split())
    assert "set-up: store" in status and "warning" not in status, status
    roll(plane, kubelet, *store)
    uninstall(plane, kubelet)


def check_defaults(plane, kubelet):
    """Without volumes, only replication keeps the data."""
    helm_apply()
    assert set(ask(plane, kubelet.await_ready()[0], [f"SET {key} {key}" for key in KEYS])) == {"+OK"}
    backup, login = kubelet.work / "backup.rdb", ["--no-auth-warning", "-a", plane.secret(NAME)["password"]]
    run("redis-cli", "-h", kubelet.await_ready()[0].address, "-p", "11211", *login, "--rdb", backup)
    assert all(key.encode() in backup.read_bytes() for key in KEYS)
    for count in [4, 3]:
        helm_apply(f"replicaCount={count}")
        check_data(plane, kubelet.await_ready(count))
    roll(plane, kubelet)


def check_pod_down(plane, kubelet):
    """No upgrade stops a pod while pod 0 is down, and the steps of the refusal mend that pod."""
    current, new = "settings.max-entries=1000000", "settings.max-entries=2000000"
    kubelet.crash(f"{NAME}-0")
    healthy = set(kubelet.pods)
    assert_refused([new], stopped=2, down=0)
    assert_refused([current, "replicaCount=2", "settings.replicas=2", "updateStrategy=OnDelete"], stopped=2, down=0)
    helm_apply(current, "service.annotations.leaves=pods")
    assert "delete pod" in helm_apply(new, "updateStrategy=OnDelete")
    assert_refused([new], stopped=2, down=0)
    kubectl("delete", "pod", f"{NAME}-0", "--wait=false")
    check_data(plane, kubelet.await_ready())
    assert healthy < set(kubelet.pods)
    helm_apply(new)
    await_replacement(plane, kubelet, healthy)
    assert {pod.container.variables["RINGLANE_MAX_ENTRIES"] for pod in kubelet.pods.values()} == {"2000000"}


def check_failed_upgrade(plane, kubelet):
    """The pod at which an upgrade has failed is the first that the next one replaces."""
    helm_apply("image.repository=misspelt")
    wait_until(lambda: len(kubelet.sync()) == len(kubelet.pods) == 2, "the last pod is down")
    roll(plane, kubelet)


def check_last_copy(_plane, kubelet):
    """A node without a quorum is not ready, but has the only copy of the data."""
    for ordinal in [0, 1]:
        kubelet.crash(f"{NAME}-{ordinal}")
    wait_until(lambda: not kubelet.sync(), "no pod is ready")
    assert_refused(["settings.max-entries=2000000"], stopped=2, down=0)
    helm_apply("settings.max-entries=2000000", "skipPodCheck=true")


CHECKS = [
    *[check_install, check_monitoring, check_upgrade, check_eviction, check_reinstall, check_never_started],
    *[check_presets, check_defaults, check_pod_down, check_failed_upgrade, check_last_copy],
]


def main():
    isolate("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "helm", "promtool")
    os.umask(0o022)
    run("ip", "-batch", "-", input=f"link add pods type bridge\naddress add {GATEWAY}/24 dev pods\nlink set pods up\n")
    run("helm", "lint", "--strict", CHART, stderr=subprocess.DEVNULL)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        work = Path(directory)
        try:
            image, plane = Image(sys.argv[1], work), ControlPlane(work)
            dns = socket.socket(type=socket.SOCK_DGRAM)
            dns.bind((GATEWAY, 53))
            threading.Thread(target=serve_dns, args=(plane, dns), daemon=True).start()
            prepare(plane)
            kubelet = Kubelet(plane, image, work)
            for check in CHECKS:
                print(check.__name__.removeprefix("check_"), flush=True)
                check(plane, kubelet)
        except Exception:
            for log in sorted(work.glob("*.log")):
                print(f"-- {log.name}", *(line[:300] for line in log.read_text().splitlines()[-12:]), sep="\n")
            raise


main()
